# shellcheck shell=bash
# Calls the Kubernetes API as the pod's service account.

service_account=/var/run/secrets/kubernetes.io/serviceaccount

# kube METHOD PATH: prints the response. POST, PUT and PATCH send standard input, and PATCH is a merge patch.
# A PATH without a leading slash is in this namespace, such as `pods`.
# Returns 4, silently, if the object does not exist. After any other failure it prints the reason and returns 1.
kube() {
    local method=$1 path=$2 response code body=()
    [[ $path = /* ]] || path=/api/v1/namespaces/$NAMESPACE/$path
    case $method in
    PATCH) body=(--header 'Content-Type: application/merge-patch+json' --data-binary @-) ;;
    POST | PUT) body=(--header 'Content-Type: application/json' --data-binary @-) ;;
    esac
    # Neither the token nor the body appears in a process's arguments.
    response=$(curl --silent --show-error --globoff --max-time 20 --cacert "$service_account/ca.crt" \
        --header @<(echo "Authorization: Bearer $(<"$service_account/token")") \
        --request "$method" "${body[@]}" --write-out '%{http_code}' "$REEVE_KUBERNETES_API$path") || return 1
    code=${response: -3} response=${response:0:-3}
    case $code in
    2??) printf '%s\n' "$response" ;;
    404) return 4 ;;
    *)
        echo "Kubernetes answered $code to $method $path: $(jq -r '.message // empty' <<<"$response" 2>/dev/null)" >&2
        return 1
        ;;
    esac
}
