# shellcheck shell=bash
# Gives each of the chart's applications an identity, and fills the Secret in the application's namespace.
#
#   REEVE_APPLICATIONS   JSON: [{name, namespace, secret, serviceAccount}]. Without a service account, it has a pool.
#
# The identities are named helm-pool-NAME and helm-client-NAME. Only those names are ever revoked, so the registry's list
# of tokens is all the state that is needed. Secrets reach programs through pipes, never as arguments.

reconcile_applications() {
    local wanted tokens roots application code=0
    # Without the chart, there are no applications, and none was removed.
    [ -n "${REEVE_APPLICATIONS:-}${REEVE_REVISION:-}" ] || return 0
    wanted=$(jq -c 'map(. + if (.serviceAccount // "") == "" then {identity: "helm-pool-\(.name)", subjects: []} else
        {identity: "helm-client-\(.name)", subjects: ["system:serviceaccount:\(.namespace):\(.serviceAccount)"]} end)' \
        <<<"${REEVE_APPLICATIONS:-[]}") || failed "REEVE_APPLICATIONS is not valid" || return
    tokens=$(attempt "the applications' tokens cannot be listed" reeve enrollment-token ls --timeout 10s -o json) || return
    tokens=$(jq -c '[.tokens[] | . + (.principal_id | capture("/svc/(?<identity>helm-(pool|client)-.+)$"))]' <<<"$tokens")
    revoke_removed_applications || code=1
    [ "$wanted" != '[]' ] || return "$code"
    roots=$(attempt "the root CAs cannot be read" reeve ca bundle --timeout 10s) || return
    while read -r -u 4 application; do
        reconcile_application "$application" || code=1
    done 4< <(jq -c '.[]' <<<"$wanted")
    return "$code"
}

# Another service account counts as a removal too, because the old account's pods would renew their certificates for good.
revoke_removed_applications() {
    local identity options code=0
    for identity in $(jq -r --argjson wanted "$wanted" 'map(select({identity, subjects: .oidc_subjects}
        | IN($wanted[] | {identity, subjects}) | not).identity) | unique[]' <<<"$tokens"); do
        options=(--confirm "svc/$identity" --reason "removed from the chart's values" --timeout 30s)
        # A pool's application never had the tenants' passwords, so they need no rotation.
        [[ $identity != helm-pool-* ]] || options+=(--only)
        if attempt "an application was removed or changed, but \`reeve principal revoke svc/$identity\` failed" \
            reeve principal revoke "svc/$identity" "${options[@]}" >/dev/null; then
            log "revoked svc/$identity"
            tokens=$(jq -c --arg identity "$identity" 'map(select(.identity != $identity))' <<<"$tokens")
        else
            # A new token would replace the old one, and hide that the identity still has to go.
            wanted=$(jq -c --arg identity "$identity" 'map(select(.identity != $identity))' <<<"$wanted")
            code=1
        fi
    done
    return "$code"
}

reconcile_application() {
    local name identity path subject secret
    read -r name identity path subject < <(jq -r \
        '"\(.name) \(.identity) /api/v1/namespaces/\(.namespace)/secrets/\(.secret) \(.subjects[0] // "")"' <<<"$1")
    secret=$(read_secret "$path") || return
    if [ -n "$subject" ]; then reconcile_client; else reconcile_pool; fi
}

reconcile_client() {
    local discovery keys issuer addresses
    discovery=$(kube GET /.well-known/openid-configuration 2>&1) && keys=$(kube GET /openid/v1/jwks 2>&1) ||
        waiting "application $name: the keys of Kubernetes' service accounts cannot be read: ${keys-$discovery}" || return
    issuer=$(jq -r .issuer <<<"$discovery")
    keys=$(jq -cS '.keys |= sort' <<<"$keys")
    keep_token "$path" "$secret" "$issuer $keys" \
        --oidc-issuer "$issuer" --oidc-subject "$subject" --oidc-jwks-file /dev/stdin <<<"$keys" || return
    # shellcheck disable=SC2154
    addresses=$(printf '%s:7400,' "${nodes[@]}")
    jq -n --arg nodes "${addresses%,}" '{
        REEVE_NODES: $nodes, REEVE_IDENTITY: "/tmp/reeve", REEVE_OIDC_TOKEN_FILE: "/var/run/reeve/token",
        PGHOST: null, PGPORT: null, PGUSER: null, PGPASSWORD: null, PGSSLMODE: null, REEVE_POOL_CA: null, "ca.crt": null
    }' | write_secret "$path" "$secret"
}

# The password and the certificate are kept in the application's namespace, so they outlive this one.
reconcile_pool() {
    local host=reeve-pool-$name.$NAMESPACE.svc own=secrets/reeve-pool-$name-invitations password key_secret pair pool_secret
    password=$(jq -er '.data.PGPASSWORD // "" | @base64d | select(test("\\A([!-~]{16,256})?\\z"))' <<<"$secret") ||
        failed "application $name: PGPASSWORD in $path must be 16 to 256 ASCII characters, without spaces or line" \
            "breaks. Delete that key to get a new password" || return
    [ -n "$password" ] || password=$(openssl rand -hex 24) || failed "application $name: no password was generated" || return
    key_secret=$(read_secret "$path-pool-key") && pool_secret=$(read_secret "$own") || return
    pair=$(jq '.data // {} | {"tls.crt", "tls.key"} | map_values(. // "" | @base64d)' <<<"$key_secret")
    if ! is_pair_for "$host" "$pair"; then
        pair=$(new_pair "$host") || failed "application $name: no certificate was generated" || return
        write_secret "$path-pool-key" "$key_secret" <<<"$pair" || return
    fi
    jq --arg host "$host" --rawfile password <(printf %s "$password") '{
        PGHOST: $host, PGPORT: "5432", PGUSER: "app", PGPASSWORD: $password, PGSSLMODE: "require",
        REEVE_POOL_CA: ."tls.crt", "ca.crt": ."tls.crt",
        REEVE_NODES: null, REEVE_JOIN_TOKEN: null, REEVE_IDENTITY: null, REEVE_OIDC_TOKEN_FILE: null
    }' <<<"$pair" | write_secret "$path" "$secret" || return
    jq --rawfile password <(printf %s "$password") '. + {$password}' <<<"$pair" | write_secret "$own" "$pool_secret" || return
    keep_token "$own" "$pool_secret" ""
}

# keep_token PATH SECRET RULE OPTIONS...: keeps a working enrollment token in a Secret. RULE is a text that changes
# whenever OPTIONS would give another token. A replaced token is revoked in the next round.
keep_token() {
    local path=$1 secret=$2 basis stored id created is_current=
    # A token pins the root CAs. A rotation's switch changes only their order.
    basis=$(sort <<<"$roots"$'\n'"$3" | sha256sum | cut -c -32)
    shift 3
    stored=$(jq -r '.data.REEVE_JOIN_TOKEN // "" | @base64d | .[3:15]' <<<"$secret")
    for id in $(jq -r --arg identity "$identity" '.[] | select(.identity == $identity).id' <<<"$tokens"); do
        if [ "$id" != "$stored" ]; then
            attempt "application $name: the replaced token $id was not revoked" \
                reeve enrollment-token revoke "$id" --reason replaced --timeout 10s >/dev/null </dev/null || return
        elif [ "$(jq -r '.metadata.annotations["reeve/token-basis"]' <<<"$secret")" = "$basis" ]; then
            is_current=yes
        fi
    done
    [ -z "$is_current" ] || return 0
    created=$(attempt "application $name has no token" \
        reeve enrollment-token create --name "$identity" --timeout 10s -o json "$@") || return
    jq --arg basis "$basis" '{metadata: {annotations: {"reeve/token-basis": $basis}}, data: {REEVE_JOIN_TOKEN: (.token | @base64)}}' \
        <<<"$created" | call_for_secret PATCH "$path" >/dev/null || return
    log "created a token for svc/$identity"
}

is_pair_for() {
    local certificate public_key
    certificate=$(jq -r '."tls.crt"' <<<"$2")
    openssl verify -partial_chain -no_check_time -verify_hostname "$1" -trusted <(echo "$certificate") <<<"$certificate" &&
        is_valid <(echo "$certificate") &&
        public_key=$(jq -r '."tls.key"' <<<"$2" | openssl pkey -passin pass: -pubout) &&
        [ "$public_key" = "$(openssl x509 -noout -pubkey <<<"$certificate")" ]
} >/dev/null 2>&1

# It is not a CA, so an application that trusts it trusts no other host. A common name has room for only 64 characters.
new_pair() {
    local key certificate
    key=$(openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256) &&
        certificate=$(openssl req -x509 -key <(echo "$key") -days 3650 -subj "/CN=${1%%.*}" \
            -addext "subjectAltName=DNS:$1,DNS:${1%.svc},DNS:$1.cluster.local" -addext basicConstraints=critical,CA:FALSE) &&
        jq -n --rawfile key <(echo "$key") --rawfile certificate <(echo "$certificate") '{"tls.key": $key, "tls.crt": $certificate}'
}

read_secret() { call_for_secret GET "$1"; }

# write_secret PATH SECRET: sets the keys of the object on standard input, unless SECRET has them. Null removes a key.
write_secret() {
    local changes
    changes=$(jq -c --slurpfile secret <(echo "$2") 'map_values(if . then @base64 else . end)
        | with_entries(select(.value != $secret[0].data[.key])) | select(. != {}) | {data: .}') ||
        failed "application $name: $1 cannot be compared" || return
    [ -z "$changes" ] || call_for_secret PATCH "$1" <<<"$changes" >/dev/null
}

call_for_secret() {
    local error code=0
    { error=$(kube "$@" 2>&1 >&3 3>&-) || code=$?; } 3>&1
    case $code in
    0) ;;
    4) failed "application $name: $2 does not exist. Repeat \`helm upgrade\`, which creates it" ;;
    *) waiting "application $name: $error" ;;
    esac
}
