# shellcheck shell=bash
# Recovers a lost fleet into this namespace's pods. admin.sh sources it after store.sh. Each step can be repeated.
#
# `reeve recover` runs in the background. It restores the registry as a temporary node in this pod, because the restored
# folder can be too large for a Secret, and waits for the groups that admin.sh invites. Once it has printed its report,
# the temporary node is removed.
# shellcheck disable=SC2154

# plan.json: the dry run. machine/: the temporary node. log, report: the command's output.
# node-removed, complete: the last two steps have ended.
recovery=$cluster/recovery
# The last run's exit status. It is not on the volume, so that a pod with corrected values tries again at once.
recovery_exit=${TMPDIR:-/tmp}/recovery-exit
# The pod's name in its headless Service, in the domain of the nodes.
recovery_host=$HOSTNAME.$(set_of "$HOSTNAME").${nodes[0]#*.*.}

# Returns once the registry has been restored, and this pod has an admin's identity.
begin_recovery() {
    local plan
    [ ! -e "$context" ] || return 0
    getent hosts "$recovery_host" >/dev/null || waiting "$recovery_host does not resolve yet" || return
    plan=$(plan_recovery 2>&1) || failed "$plan" || return
    # The command saves the context before it installs the node, so an earlier attempt has not written to the store.
    rm -rf "$recovery" "$recovery_exit"
    [ ! -e "$cluster/n1" ] || mv "$cluster" "$(mktemp -u "$cluster.incomplete.XXXXXX")"
    # The command saves the key there, in the form that nodes read, before it saves the context.
    mkdir -p "$recovery" && ln -sf "$(dirname "$context")/$REEVE_CLUSTER/root.key" "$cluster/root.key" &&
        echo "$plan" >"$recovery/plan.json" && store_digest >"$state/store-digest" ||
        failed "the recovery cannot write to $state" || return
    log "recovering the fleet from $REEVE_STORE_URL"
    start_recover
    while [ ! -e "$context" ] && is_recover_running; do pause 1; done
    [ -e "$context" ] || explain_recover_exit
}

has_recovery() { [ -e "$recovery/plan.json" ] && [ -e "$context" ]; }
is_recovering() { has_recovery && [ ! -e "$recovery/report" ]; }

reconcile_recovery() {
    has_recovery && [ ! -e "$recovery/complete" ] || return 0
    if is_recovering; then
        continue_recover
    else
        remove_temporary_node && check_lost_groups && echo "${REEVE_REVISION:-}" >"$recovery/complete"
    fi
}

# Prints the report, until the values change after a complete recovery.
recovery_report() {
    [ -e "$recovery/report" ] || return 0
    [ ! -e "$recovery/complete" ] || [ "$(<"$recovery/complete")" = "${REEVE_REVISION:-}" ] || return 0
    # These two lines name the temporary node.
    sed -E '/^(address|console) /d' "$recovery/report"
}

is_recover_running() { ! flock --nonblock "$recovery/lock" true; }

start_recover() {
    local into code=0
    # The groups are listed by themselves too, so that the command checks the names of those that stay empty.
    into=$(jq -r --argjson new "$(new_groups)" "$recovery_functions"'
        [(pairs($new) | "\(.name)=\(.to)"), $new[]] | join(",")' "$recovery/plan.json") || return
    rm -f "$recovery_exit"
    : >"$recovery/log"
    {
        flock 9
        # The subshell inherits the lock. The node outlives the command, so it must not.
        (
            TMPDIR=$recovery run_recover --dir "$recovery/machine" --host "$recovery_host" --into "$into" \
                >"$recovery/report.part" 9>&- || code=$?
            # 1 with a report: some tenants were not recovered. After a signal, the report may be incomplete.
            [ "$code" -gt 1 ] || [ ! -s "$recovery/report.part" ] || mv "$recovery/report.part" "$recovery/report"
            echo "$code" >"$recovery_exit"
        ) </dev/null >/dev/null 2>>"$recovery/log" &
    } 9>"$recovery/lock"
}

continue_recover() {
    local line
    if ! is_recover_running && is_recovering; then
        # A failure stays visible for long enough that the Job sees it.
        if [ -e "$recovery_exit" ] && [ $((EPOCHSECONDS - $(stat -c %Y "$recovery_exit"))) -lt 20 ]; then
            explain_recover_exit
            return
        fi
        start_recover
    fi
    line=$(tail -n 1 "$recovery/log")
    # This loop sends the invitations, so the command for them is left out.
    waiting "recovering the fleet${line:+: ${line%%, which joins with*}}"
}

explain_recover_exit() {
    local error
    error=$(tail -n 20 "$recovery/log")
    case $(cat "$recovery_exit" 2>/dev/null) in
    # The registry is unavailable, or a new group is not ready yet.
    6 | 7) waiting "the recovery will continue:"$'\n'"$error" ;;
    *) failed "the recovery has stopped, and will be repeated. Its flags go in recoveryOptions."$'\n'"$error" ;;
    esac
}

# Prints the temporary node's process id. After a restart of the pod, another process may have the id in the file.
temporary_node_pid() {
    local pid
    pid=$(cat "$recovery/machine/reeve-registry.pid" 2>/dev/null) &&
        grep -qsaF "$recovery/machine/node/registry.toml" "/proc/$pid/cmdline" && echo "$pid"
}

start_temporary_node() {
    local machine=$recovery/machine
    [ -e "$machine/node/registry.toml" ] && ! temporary_node_pid >/dev/null || return 0
    reeve-registry --config "$machine/node/registry.toml" </dev/null >>"$machine/reeve-registry.log" 2>&1 &
    echo $! >"$machine/reeve-registry.pid"
}

remove_temporary_node() {
    local status id pid not_removed="the recovery's temporary node was not removed"
    [ ! -e "$recovery/node-removed" ] || return 0
    if ! status=$(reeve cluster status --timeout 5s -o json 2>/dev/null) || ! jq -e '.leader_id > 0' <<<"$status" >/dev/null; then
        # This pod may have restarted, and a quorum may need the temporary node's vote.
        start_temporary_node
        waiting "the recovered registry has no leader" || return
    fi
    id=$(jq --arg at "$recovery_host:7400" '.nodes[] | select(.api_address == $at).id' <<<"$status")
    if [ -n "$id" ]; then
        jq -e '$ARGS.positional - [.nodes[] | select(IN(.role; "leader", "follower") and .unreachable == null).api_address] == []' \
            --args "${nodes[@]/%/:7400}" <<<"$status" >/dev/null || waiting "not all registry pods vote yet" || return
        # The context must know the other nodes before this one goes.
        attempt "$not_removed" reeve --quiet context refresh --timeout 10s || return
        if [ "$id" = "$(jq .leader_id <<<"$status")" ]; then
            attempt "$not_removed" reeve cluster transfer-leader --timeout 30s >/dev/null || return
        fi
        attempt "$not_removed" reeve cluster remove-node "$id" --confirm "$REEVE_CLUSTER/$id" --timeout 30s >/dev/null || return
    fi
    # Its data is deleted next, so it need not stop cleanly.
    if pid=$(temporary_node_pid); then kill -KILL "$pid"; fi
    while temporary_node_pid >/dev/null; do pause 0.2; done
    rm -f "$recovery/machine/node/registry.toml"
    rm -rf "$recovery/machine"
    attempt "the admin's context was not updated" reeve --quiet context refresh --timeout 10s || return
    touch "$recovery/node-removed"
    log "removed the recovery's temporary node"
}

check_lost_groups() {
    local listed left
    listed=$(attempt "the groups cannot be listed" reeve group ls --timeout 10s -o json) || return
    left=$(jq -r --argjson new "$(new_groups)" --slurpfile plan "$recovery/plan.json" "$recovery_functions"'
        .groups[] | select(.databases > 0) as $group | $plan[0] | select(.region == $group.region)
        | select($group.external == null) | pairs($new) | select(.name == $group.name)
        | "The lost group \(.name) still has tenants (\($group.databases)). Follow the report, but in place of repeating"
            + " `reeve recover`, run: reeve group recover \(.name) --to \(.to) --confirm \(.name)"' <<<"$listed") ||
        failed "the groups cannot be read" || return
    [ -z "$left" ] || failed "$left"
}
