# shellcheck shell=bash
# Functions that the entrypoints share.

state=/var/lib/reeve

log() { echo "$(date -u +%FT%TZ) entrypoint: $*" >&2; }

print_error() {
    echo "error: $*" >&2
    return 1
}

# Unlike a plain sleep, it lets a trap run at once.
pause() {
    sleep "$1" &
    wait $! || true
}

is_valid() { openssl x509 -noout -checkend 0 -in "$1" >/dev/null 2>&1; }

# Fills the arrays `nodes` and `members` with host names.
# shellcheck disable=SC2034
read_hosts() {
    local node_list=${REEVE_NODES:?} member_list=${REEVE_MEMBERS:?}
    # Kubernetes expands $(NAMESPACE) only in variables that follow NAMESPACE, and an overlay's variables come first.
    read -ra nodes <<<"${node_list//\$(NAMESPACE)/${NAMESPACE:-}}"
    read -ra members <<<"${member_list//\$(NAMESPACE)/${NAMESPACE:-}}"
}

# `db-1.example` is the container db-1 of the set db. A set of agents is a group.
name_of() { echo "${1%%.*}"; }
set_of() { local name=${1%%.*} && echo "${name%-*}"; }
sets_of() { local host && for host; do set_of "$host"; done | awk '!seen[$0]++'; }

# Both say why work is incomplete, and return 1. What is `waiting` needs only time; what has `failed` needs a person.
# The admin's loop collects a round's reasons in the file $reasons, so they work in a subshell too.
waiting() { add_reason working "$*"; }
failed() { add_reason failed "$*"; }
add_reason() {
    if [ -n "${reasons:-}" ]; then
        printf '%s: %s\0' "$1" "$2" >>"$reasons"
    else
        log "$2"
    fi
    return 1
}

reason_texts() { cut -zd ' ' -f 2- "$reasons" | tr '\0' '\n'; }

# attempt TEXT COMMAND...: runs a `reeve` command, and passes on its output. If it fails, TEXT and its error are a reason.
attempt() {
    local text=$1 error code=0
    shift
    { error=$("$@" 2>&1 >&3 3>&-) || code=$?; } 3>&1
    case $code in
    0) ;;
    # The registry is unavailable, or the operation continues.
    6 | 7) waiting "$text: $error" ;;
    *) failed "$text: $error" ;;
    esac
}

# Joins with the invitation that the admin container publishes for this host name. Arguments go to `reeve host join`.
join_cluster() {
    local invitation=/invitations/$HOSTNAME
    log "waiting for $invitation from the admin container"
    until [ -s "$invitation" ] && reeve host join "$invitation" --dir "$state" "$@"; do
        if [ -s "$invitation" ]; then pause 5; else pause 1; fi
    done
}
