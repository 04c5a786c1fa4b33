#!/usr/bin/env bash
# Entrypoint of an application's pool: `pool.sh SECRET [OPTIONS OF reeve pool]`.
#
# The admin pod writes the token, the password and the certificate to SECRET. This script reads them through the API,
# because a mount would be a minute late, and starts the pool again when the password or the certificate changes.
#
#   REEVE_POOL_POLL_SECONDS    between two reads of the Secret while the pool runs
#   REEVE_POOL_DRAIN_SECONDS   how long a stopping pod still serves, while Kubernetes removes it from the Service
set -euo pipefail
here=$(dirname "$0")
# shellcheck source=deploy/container/common.sh
source "$here/../common.sh"
# shellcheck source=deploy/container/kubernetes/api.sh
source "$here/api.sh"
umask 077

secret=${1:?usage: pool.sh SECRET [OPTIONS]}
shift
folder=${TMPDIR:-/tmp}/pool
pool=

stop_pool() {
    if kill -TERM "$pool" 2>/dev/null; then wait "$pool" || true; fi
    pool=
}

stop() {
    trap '' TERM
    if [ -n "$pool" ]; then
        sleep "${REEVE_POOL_DRAIN_SECONDS:-5}"
        stop_pool
    fi
    exit 0
}
trap stop TERM

# Fails unless the Secret is complete.
read_data() {
    local found
    found=$(kube GET "secrets/$secret") &&
        jq -ce '.data | select(.REEVE_JOIN_TOKEN and .password and ."tls.crt" and ."tls.key")' <<<"$found"
}

# A running pool renews its own certificate, so a new token is no reason to restart it.
served() { jq -c 'del(.REEVE_JOIN_TOKEN)' <<<"$1"; }

start_pool() {
    local key
    # The identity goes too, because it may have been revoked.
    rm -rf "$folder"
    mkdir "$folder"
    for key in REEVE_JOIN_TOKEN password tls.crt tls.key; do
        jq -j --arg key "$key" '.[$key] | @base64d' <<<"$data" >"$folder/$key"
    done
    REEVE_IDENTITY=$folder/identity REEVE_JOIN_TOKEN_FILE=$folder/REEVE_JOIN_TOKEN \
        reeve pool "$@" --password-file "$folder/password" --set client_tls_sslmode=require \
        --set "client_tls_cert_file=$folder/tls.crt" --set "client_tls_key_file=$folder/tls.key" &
    pool=$!
}

log "reading the Secret $secret, which the admin pod fills"
until data=$(read_data); do pause 1; done
start_pool "$@"
while true; do
    pause "${REEVE_POOL_POLL_SECONDS:-5}"
    if ! kill -0 "$pool" 2>/dev/null; then
        # Kubernetes restarts the container, and shows the failure.
        wait "$pool"
        exit 1
    fi
    # Without the API, the pool keeps what it has.
    if latest=$(read_data) && [ "$(served "$latest")" != "$(served "$data")" ]; then
        log "the password or the certificate has changed; starting the pool again"
        stop_pool
        data=$latest
        start_pool "$@"
    fi
done
