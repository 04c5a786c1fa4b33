#!/usr/bin/env bash
# Entrypoint of the Job reeve-apply. It prints the admin pod's progress until that is done, and then
# applies the fleet's file. Arguments go to `reeve apply`.
#
#   REEVE_FLEET   see fleet-file.sh; without it, the Job only waits
#   REEVE_NODES   the registry's addresses, separated by commas
set -euo pipefail
here=$(dirname "$0")/..
# shellcheck source=deploy/container/common.sh
source "$here/common.sh"
# shellcheck source=deploy/container/publish.sh
source "$here/publish.sh"
# shellcheck source=deploy/container/kubernetes/fleet-file.sh
source "$here/kubernetes/fleet-file.sh"
trap 'exit 143' TERM
umask 077

stop() { log "error: $*" && exit 1; }

wait_for_admin() {
    local secret status message seen='' last=
    log "waiting for the pod reeve-admin-0. If nothing follows, see \`kubectl -n $NAMESPACE describe pod reeve-admin-0\`"
    while true; do
        # jq starts slowly, so it runs only after a change.
        if secret=$(kube GET secrets/reeve-apply-invitations) && [ "$secret" != "$seen" ]; then
            seen=$secret
            status=$(jq -r --arg key "$HOSTNAME.status" '.data[$key] // "" | @base64d' <<<"$secret")
            message=$(jq -r .message <<<"$status")
            case $(jq -r .state <<<"$status") in
            failed) stop "$message" ;;
            done) log "$message" && return ;;
            esac
            [ "$message" = "$last" ] || log "$message"
            last=$message
        fi
        pause 1
    done
}

wait_for_admin
[ -n "${REEVE_FLEET:-}" ] || exit 0
# The token expires, so it is used before any further wait.
until token=$(published reeve-apply "$HOSTNAME"); do pause 1; done
reeve --quiet cluster enroll --token-file /dev/stdin --name reeve-apply --nodes "$REEVE_NODES" <<<"$token" >/dev/null
gather_files
log "the chart's other values are in effect. What follows concerns only the fleet's file"
exec reeve apply "$fleet" "$@"
