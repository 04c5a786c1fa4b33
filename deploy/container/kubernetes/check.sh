#!/usr/bin/env bash
# Entrypoint of the Job that runs before Helm changes anything. It refuses values that would lose something, or that
# Kubernetes would reject halfway through. refusals.jq decides; this script collects the facts.
#
#   REEVE_SETS   JSON: {STATEFULSET: {replicas, size, storageClass, ownImage}}, as the values want them
#   POD_IP       an address of the pod network
# The other variables are those of admin.sh.
set -euo pipefail
here=$(dirname "$0")
# shellcheck source=deploy/container/common.sh
source "$here/../common.sh"
# shellcheck source=deploy/container/kubernetes/api.sh
source "$here/api.sh"
# shellcheck source=deploy/container/store.sh
source "$here/../store.sh"
trap 'exit 1' TERM
umask 077

refuse() {
    echo "Nothing was changed." >&2
    exit 1
}

list() { kube GET "$1" || { echo "error: cannot read $1 from Kubernetes" >&2 && refuse; }; }

read_hosts
sets=$(list "/apis/apps/v1/namespaces/$NAMESPACE/statefulsets")
claims=$(list persistentvolumeclaims)
record=$(kube GET configmaps/reeve-state) || { [ $? = 4 ] && record='{}'; } || refuse
program=$(reeve version -o json)
postgres=$(psql --version)

fleet=$(printf '%s\n' "$sets" "$claims" "$record" |
    jq --slurp --raw-output --argjson program "$program" --arg postgres "$postgres" --from-file "$here/refusals.jq") || refuse

if [ "$fleet" = new ]; then
    check_new_fleet || refuse
    echo "This namespace has no fleet yet. The root key and the store are usable."
else
    echo "The values fit the fleet in this namespace."
fi
