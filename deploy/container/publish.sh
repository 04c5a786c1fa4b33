# shellcheck shell=bash
# Passes files from the admin container to a set of containers, which see them in /invitations.
#
# With Docker Compose a set shares a volume, mounted here as /published/SET. In Kubernetes it mounts the Secret
# SET-invitations, which this container may patch.
#
#   publish SET NAME <FILE      withdraw SET NAME      published SET NAME (prints nothing if there is none)
#   refresh_mount CONTAINER     shows it what was published at once

if [ -z "${REEVE_KUBERNETES_API:-}" ]; then
    publish() { cat >"/published/$1/.$2" && mv "/published/$1/.$2" "/published/$1/$2"; }
    withdraw() { rm -f "/published/$1/$2"; }
    published() { [ ! -e "/published/$1/$2" ] || cat "/published/$1/$2"; }
    refresh_mount() { true; }
else
    # shellcheck source=deploy/container/kubernetes/api.sh
    source "$(dirname "${BASH_SOURCE[0]}")/kubernetes/api.sh"
    publish() { jq -Rs --arg name "$2" '{data: {($name): @base64}}' | kube PATCH "secrets/$1-invitations" >/dev/null; }
    withdraw() { jq -n --arg name "$2" '{data: {($name): null}}' | kube PATCH "secrets/$1-invitations" >/dev/null; }
    published() { kube GET "secrets/$1-invitations" | jq -j --arg name "$2" '.data[$name] // "" | @base64d'; }
    # The kubelet refreshes a mounted Secret when the pod changes, and otherwise only after a minute or more.
    refresh_mount() {
        jq -n '{metadata: {annotations: {"reeve/invited": (now | tostring)}}}' | kube PATCH "pods/$1" >/dev/null || true
    }
fi
