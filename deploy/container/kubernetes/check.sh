#!/usr/bin/env bash
# Entrypoint of the Jobs that run before Helm changes anything. It refuses values that would lose something, or that
# Kubernetes would reject halfway through. refusals.jq decides; this script collects the facts.
#
#   REEVE_SETS       JSON: {STATEFULSET: {replicas, size, storageClass, ownImage}}, as the values want them
#   REEVE_ROLLBACK   before a rollback, the name of Helm's release
#   POD_IP           an address of the pod network
# The other variables are those of admin.sh and fleet-file.sh. Arguments go to `reeve apply`.
set -euo pipefail
here=$(dirname "$0")
# shellcheck source=deploy/container/common.sh
source "$here/../common.sh"
# shellcheck source=deploy/container/kubernetes/api.sh
source "$here/api.sh"
# shellcheck source=deploy/container/store.sh
source "$here/../store.sh"
# shellcheck source=deploy/container/kubernetes/fleet-file.sh
source "$here/fleet-file.sh"
trap 'exit 1' TERM
umask 077

refuse() {
    echo "Nothing was changed." >&2
    # Helm records no result for a rollback whose hook fails.
    [ -z "${REEVE_ROLLBACK:-}" ] || printf '%s\n' "Helm leaves this rollback pending, and refuses every upgrade until you run:" \
        "  kubectl -n $NAMESPACE delete secret --selector owner=helm,name=$REEVE_ROLLBACK,status=pending-rollback" >&2
    exit 1
}

list() { kube GET "$1" || { echo "error: cannot read $1 from Kubernetes" >&2 && refuse; }; }

read_hosts
sets=$(list "/apis/apps/v1/namespaces/$NAMESPACE/statefulsets")
claims=$(list persistentvolumeclaims)
record=$(kube GET configmaps/reeve-state) || { [ $? = 4 ] && record='{}'; } || refuse
program=$(reeve version -o json)
postgres=$(psql --version)

kind=$(printf '%s\n' "$sets" "$claims" "$record" |
    jq --slurp --raw-output --argjson program "$program" --arg postgres "$postgres" --from-file "$here/refusals.jq") || refuse

check_files "$@" || refuse

if [ "$kind" = new ]; then
    check_new_fleet || refuse
    echo "This namespace has no fleet yet. The root key and the store are usable."
    exit
fi
has_backup=$(jq '.data["state.json"] // "null" | fromjson | .registry_stores // []
    | any(rtrimstr("/") == (env.REEVE_STORE_URL | rtrimstr("/")))' <<<"$record")
if check_existing_fleet "$has_backup"; then
    echo "The values fit the fleet in this namespace."
elif [ -n "${REEVE_ROLLBACK:-}" ]; then
    # A refusal would block Helm, also in the automatic rollback of an upgrade that was refused for the same Secret.
    echo "The rollback continues, because the fleet keeps the keys that it uses. Correct this before the next upgrade." >&2
else
    refuse
fi
