# shellcheck shell=bash
# Functions that the entrypoints share.

state=/var/lib/reeve

log() { echo "$(date -u +%FT%TZ) entrypoint: $*" >&2; }

# Unlike a plain sleep, it lets a trap run at once.
pause() {
    sleep "$1" &
    wait $! || true
}

is_valid() { openssl x509 -noout -checkend 0 -in "$1" >/dev/null 2>&1; }

# Joins with the invitation that the admin container publishes for this host name. Arguments go to `reeve host join`.
join_cluster() {
    local invitation=/invitations/$HOSTNAME
    log "waiting for $invitation from the admin container"
    until [ -s "$invitation" ] && reeve host join "$invitation" --dir "$state" "$@"; do
        if [ -s "$invitation" ]; then pause 5; else pause 1; fi
    done
}
