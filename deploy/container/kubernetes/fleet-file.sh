# shellcheck shell=bash
# Collects the fleet's files in the folder $fleet, for the Jobs that check and apply them. Source common.sh and api.sh first.
#
#   REEVE_FLEET   `file`; `image`, if the container `copy` also fills the folder; or unset, if there are no files

fleet=/fleet
given=/etc/reeve/fleet/fleet.yaml

gather_files() {
    [ "$REEVE_FLEET" != image ] || wait_for_copy || return
    [ -e "$given" ] || return 0
    [ ! -e "$fleet/fleet.yaml" ] || print_error "fleet.file is set, and fleet.image has a fleet.yaml too; keep only one of them" || return
    cp "$given" "$fleet/fleet.yaml"
}

wait_for_copy() {
    local copy message last=
    until [ -s "$fleet/.copied" ]; do
        copy=$(kube GET "pods/$HOSTNAME" | jq -c '.status.containerStatuses[]? | select(.name == "copy").state') || copy=
        # An image without a shell cannot report its own failure.
        message=$(jq -r '.terminated | select(. and .exitCode != 0) | .message // .reason' <<<"$copy")
        [ -z "$message" ] || print_error "the files were not copied from fleet.image: $message" || return
        message="waiting for the files from fleet.image$(jq -r '.waiting.message // empty | ": \(.)"' <<<"$copy")"
        [ "$message" = "$last" ] || log "$message"
        last=$message
        pause 1
    done
    [ "$(<"$fleet/.copied")" = 0 ] || print_error "the files were not copied from fleet.image; see the log of the container copy"
}

# check_files OPTIONS...: `reeve apply` reads all files, secrets and migrations before it loads a certificate. So with an
# empty certificate it connects to nothing, and exits with 5 if it has found no mistake.
check_files() {
    local output code=0
    [ -n "${REEVE_FLEET:-}" ] || return 0
    gather_files || return
    output=$(reeve apply "$fleet" "$@" --nodes localhost:7400 --ca /dev/null --cert /dev/null --key /dev/null 2>&1) || code=$?
    [ "$code" = 5 ] || { echo "$output" >&2 && return 1; }
    echo "The fleet's file and what it names can be read."
    echo "Not checked: whether the registry accepts the file's changes. reeve-apply checks that, after the other values are applied."
}
