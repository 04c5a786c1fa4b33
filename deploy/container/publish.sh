# shellcheck shell=bash
# Passes files from the admin container to a set of containers, which see them in /invitations.
#
# With Docker Compose a set shares a volume, mounted here as /published/SET. In Kubernetes it mounts the Secret
# SET-invitations, which this container may patch.
#
#   publish SET NAME <FILE      withdraw SET NAME      published SET NAME (prints nothing if there is none)

if [ -z "${REEVE_KUBERNETES_API:-}" ]; then
    publish() { cat >"/published/$1/.$2" && mv "/published/$1/.$2" "/published/$1/$2"; }
    withdraw() { rm -f "/published/$1/$2"; }
    published() { [ ! -e "/published/$1/$2" ] || cat "/published/$1/$2"; }
else
    # Neither the token nor the content appears in a process's arguments.
    secret() {
        local account=/var/run/secrets/kubernetes.io/serviceaccount name=$1-invitations
        shift
        curl --silent --show-error --fail --max-time 10 --cacert "$account/ca.crt" \
            --header @<(echo "Authorization: Bearer $(<"$account/token")") "$@" \
            "$REEVE_KUBERNETES_API/api/v1/namespaces/$(<"$account/namespace")/secrets/$name"
    }
    patch() { secret "$1" --request PATCH --header 'Content-Type: application/merge-patch+json' --data-binary @- >/dev/null; }
    publish() { jq -Rs --arg name "$2" '{data: {($name): @base64}}' | patch "$1"; }
    withdraw() { jq -n --arg name "$2" '{data: {($name): null}}' | patch "$1"; }
    published() { secret "$1" | jq -j --arg name "$2" '.data[$name] // "" | @base64d'; }
fi
