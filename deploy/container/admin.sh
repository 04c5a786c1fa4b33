#!/usr/bin/env bash
# Entrypoint of the admin container. It creates the cluster once, and then keeps an invitation published for every node and
# agent that is missing. A container that still has its identity ignores its invitation.
#
#   REEVE_CLUSTER, REEVE_REGION   their names
#   REEVE_NODES                   host names of the registry's nodes; the first creates the cluster
#   REEVE_MEMBERS                 host names of the agents; `db-1.example` is the agent db-1 of the group db
#   REEVE_ALLOW                   address ranges that clients connect from, separated by commas
#   REEVE_LEASE                   the lease of a new group's primary; 15s by default, because containers share their hosts
#   REEVE_STORE_URL               the backup store; see store.sh
#   REEVE_KUBERNETES_API          if set, publish to Secrets instead of folders, and do the work of the folder kubernetes
set -euo pipefail
here=$(dirname "$0")
# shellcheck source=deploy/container/common.sh
source "$here/common.sh"
# shellcheck source=deploy/container/publish.sh
source "$here/publish.sh"
trap 'exit 0' TERM
umask 077

: "${REEVE_CLUSTER:?}" "${REEVE_REGION:?}" "${REEVE_ALLOW:?}"
read_hosts
registry=$(set_of "${nodes[0]}")
mapfile -t groups < <(sets_of "${members[@]}")
cluster=$state/cluster
bootstrap=$cluster/n1/data/bootstrap.json
context=$HOME/.config/reeve/config.toml
# What the current round has read, why it is incomplete, and what else it has to report.
round=/tmp/round reasons=/tmp/round/reasons notes=/tmp/round/notes
# By host: when its invitation was published, and for which primary. "none": it is known to have none.
declare -A invited_at invited_for

# shellcheck source=deploy/container/store.sh
source "$here/store.sh"
if [ -n "${REEVE_KUBERNETES_API:-}" ]; then
    # shellcheck source=deploy/container/kubernetes/recover.sh
    source "$here/kubernetes/recover.sh"
    # shellcheck source=deploy/container/kubernetes/applications.sh
    source "$here/kubernetes/applications.sh"
    # shellcheck source=deploy/container/kubernetes/update.sh
    source "$here/kubernetes/update.sh"
    # shellcheck source=deploy/container/kubernetes/zones.sh
    source "$here/kubernetes/zones.sh"
    # shellcheck source=deploy/container/kubernetes/status.sh
    source "$here/kubernetes/status.sh"
else
    is_recovering() { false; }
    reconcile_recovery() { true; }
fi

# Creates or recovers the cluster unless it exists, and gives the nodes its key.
ensure_cluster() {
    local key
    [ -z "${has_cluster:-}" ] || return 0
    key=$(published "$registry" root.key) || waiting "the invitations of $registry cannot be read" || return
    if [ -z "$key" ] && [ ! -e "$context" ]; then
        create_cluster || return
    fi
    if [ -z "$key" ]; then
        publish "$registry" root.key <"$cluster/root.key" || waiting "the root key was not published" || return
    elif [ ! -e "$cluster/root.key" ]; then
        mkdir -p "$cluster" && printf %s "$key" >"$cluster/root.key" || failed "the root key was not saved" || return
    fi
    has_cluster=yes
}

create_cluster() {
    local options=()
    if [ -n "${REEVE_KUBERNETES_API:-}" ]; then
        # The chart's check may have been skipped, and kustomize has none.
        check_new_fleet >"$round/error" 2>&1 || failed "$(<"$round/error")" || return
        [ "${REEVE_RECOVERY:-0}" = 0 ] || { begin_recovery; return; }
        options=(--root-key "$root_key")
    fi
    # `cluster init` writes the context last, so this folder is from a start that was interrupted.
    [ ! -e "$cluster" ] || mv "$cluster" "$(mktemp -u "$cluster.incomplete.XXXXXX")"
    attempt "the cluster was not created" reeve cluster init --dir "$cluster" --name "$REEVE_CLUSTER" --regions "$REEVE_REGION" \
        --api "${nodes[0]}:7400" --peer "${nodes[0]}:7401" "${options[@]}" || return
    is_new_cluster=yes
}

# invite ROLE HOST PRIMARY OPTIONS...
invite() {
    local role=$1 host=$2 primary=$3 at=${invited_at[$2]:-none} invitation
    shift 3
    [ "$at" = none ] || [ $((SECONDS - at)) -ge 600 ] || [ "${invited_for[$host]}" != "$primary" ] || return 0
    invitation=$(attempt "$host was not invited" reeve host invite "$role" "$host" --ttl 20m --timeout 10s "$@") || return
    publish "$(set_of "$host")" "$(name_of "$host")" <<<"$invitation" || waiting "the invitation of $host was not published" || return
    refresh_mount "$(name_of "$host")"
    invited_at[$host]=$SECONDS invited_for[$host]=$primary
    log "invited $host"
}

uninvite() {
    [ "${invited_at[$1]:-}" != none ] || return 0
    withdraw "$(set_of "$1")" "$(name_of "$1")" && invited_at[$1]=none
}

invite_node() { invite node "$1" - --dir "$cluster" --http 0.0.0.0:7403; }

# Each of these fails while something is missing. This one returns 2 or more until agents can be invited.
reconcile_nodes() {
    local status ids host newest old incomplete=0
    # No node of a new cluster runs yet, so asking for its status first would only time out.
    [ -z "${is_new_cluster:-}" ] || invite_node "${nodes[0]}"
    is_new_cluster=
    if ! status=$(reeve cluster status --timeout 5s -o json 2>/dev/null) ||
        ! ids=$(jq -ce 'select(.leader_id > 0) | [.nodes[].id]' <<<"$status"); then
        [ ! -e "$bootstrap" ] || invite_node "${nodes[0]}"
        waiting "waiting for the registry to have a leader" || return 2
    fi
    echo "$status" >"$round/status.json"
    # The first node's invitation could create the cluster a second time, so it goes before anything else happens.
    if [ -e "$bootstrap" ]; then
        uninvite "${nodes[0]}" || return 2
        rm "$bootstrap"
    fi
    # For each host: whether the newest node at its address answers, and the older ids.
    while read -r -u 4 host newest old; do
        if [ "$newest" = answers ]; then
            uninvite "$host" || incomplete=$((incomplete | 1))
            for old in $old; do
                reeve cluster remove-node "$old" --confirm "$REEVE_CLUSTER/$old" --timeout 30s ||
                    waiting "waiting to remove node $old, which $(name_of "$host") has replaced" || incomplete=$((incomplete | 1))
            done
        else
            invite_node "$host"
            waiting "waiting for $(name_of "$host") to join"
            # Agents learn the nodes' addresses from their invitation, so they wait until all have joined once.
            [ "$newest" != none ] || incomplete=2
            incomplete=$((incomplete | 1))
        fi
    done 4< <(jq -r '$ARGS.positional[] as $host | [.nodes[] | select(.api_address == "\($host):7400")] | sort_by(.id)
        | [$host, if . == [] then "none" elif last.unreachable then "unreachable" else "answers" end, .[:-1][].id] | join(" ")' \
        --args "${nodes[@]}" <<<"$status")
    [ "$ids" = "${known_nodes:-}" ] || { reeve --quiet context refresh && known_nodes=$ids; }
    return "$incomplete"
}

reconcile_members() {
    local listed joined host group found incomplete=0
    local -A has_first has_lease
    listed=$(attempt "the groups cannot be listed" reeve group ls --timeout 5s -o json) || return
    echo "$listed" >"$round/groups.json"
    joined=$(jq -j '.groups[] | .name as $group | .members[]
        | select(.postgres_version != "" and (.last_seen_ms // 1e9) < 15000) | " \($group)/\(.name) "' <<<"$listed")
    for host in "${members[@]}"; do
        group=$(set_of "$host")
        if [[ $joined = *" $group/$(name_of "$host") "* ]]; then
            uninvite "$host" || incomplete=1
        else
            found=$(jq -c --arg group "$group" '.groups[] | select(.name == $group)' <<<"$listed")
            waiting "waiting for $(name_of "$host") to join" || incomplete=1
            if [ -z "${has_first[$group]:-}" ] || may_add_standby "$group" "$found"; then
                invite agent "$host" "$(jq -r .primary <<<"$found")" \
                    --region "$REEVE_REGION" --group "$group" --allow "$REEVE_ALLOW" --http 0.0.0.0:7413
            fi
        fi
        has_first[$group]=yes
    done
    return "$incomplete"
}

# may_add_standby GROUP JSON. A recovery restores a whole server only into a group without standbys.
may_add_standby() {
    # A standby can join only after the group's first member has started PostgreSQL.
    [ -n "$(jq -r '.members[].postgres_version' <<<"$2" | tr -d '\n')" ] && ! is_recovering || return
    [ "$(jq '.members | length' <<<"$2")" = 1 ] || return 0
    [ -n "${has_lease[$1]:-}" ] || { set_lease "$1" && has_lease[$1]=yes || has_lease[$1]=no; }
    [ "${has_lease[$1]}" = yes ]
}

# The lease matters from the first standby on. One that an operator has chosen stays.
set_lease() {
    local shown
    if jq -e '.cluster_version < 13' "$round/status.json" >/dev/null; then
        echo "$1 keeps the default lease, because the registry does not allow a longer one yet" >>"$notes"
        return 0
    fi
    shown=$(attempt "the lease of $1 cannot be read" reeve group get "$1" --timeout 5s -o json) || return
    [ "$(jq '.replication.lease_ms // 3000' <<<"$shown")" = 3000 ] || return 0
    attempt "the lease of $1 was not set" reeve group lease "$1" "${REEVE_LEASE:-15s}" --no-wait --timeout 10s >/dev/null
}

# reconcile_store STATUS: STATUS is that of reconcile_members. Agents check a new store, so it waits for them.
reconcile_store() {
    local stores
    ! is_recovering || return 1
    stores=$(attempt "the stores cannot be listed" reeve backup store ls --timeout 10s -o json) || return
    echo "$stores" >"$round/stores.json"
    if [ -z "${REEVE_STORE_URL:-}" ] || jq -e '.stores != []' <<<"$stores" >/dev/null; then
        add_store
    else
        # The round is incomplete, because it has read a list without the store.
        [ "$1" = 0 ] && add_store && waiting "added the backup store"
    fi
}

# Succeeds if every host has joined and the fleet has its store.
reconcile_hosts() {
    local nodes_status=0 members_status=0
    ensure_cluster || return
    reconcile_recovery || is_complete=
    [ -e "$context" ] ||
        failed "the cluster exists, but this volume has no admin identity; recover it as docs/guides/containers.md says" || return
    reconcile_nodes || nodes_status=$?
    [ "$nodes_status" -lt 2 ] || return 1
    reconcile_members || members_status=$?
    reconcile_store "$members_status" && [ "$nodes_status$members_status" = 00 ]
}

reconcile_kubernetes() {
    take_picture || failed "the pods and groups cannot be compared" || return
    find_jobs || true
    explain_pods || is_complete=
    replace_pods || is_complete=
    if [ -s "$round/groups.json" ] && ! is_recovering; then
        remove_members || is_complete=
        set_zones
        # This is half of a round's work, so it rests after a success, unless a Job waits only for it.
        if [ "$SECONDS" -ge "${applications_due:-0}" ] || { [ "${#jobs[@]}" != 0 ] && [ -n "$is_complete" ]; }; then
            if reconcile_applications; then applications_due=$((SECONDS + 20)); else applications_due=0 is_complete=; fi
        fi
        write_state || is_complete=
    fi
    [ "${#jobs[@]}" != 0 ] || return 0
    check_jobs && [ -n "$is_complete" ] && check_key && check_backups && check_pools
}

run_round() {
    local is_complete=yes has_pods=
    jobs=()
    rm -rf "$round" && mkdir "$round" && touch "$reasons" "$notes" "$round"/{status,groups,stores}.json || exit
    if [ -n "${REEVE_KUBERNETES_API:-}" ]; then
        read_pods && has_pods=yes
    fi
    if reconcile_hosts; then
        [ -e /tmp/complete ] || log "all nodes and agents have joined"
        touch /tmp/complete
    else
        rm -f /tmp/complete
        is_complete=
    fi
    [ -z "$has_pods" ] || reconcile_kubernetes || is_complete=
    [ -n "$is_complete" ] && [ ! -s "$reasons" ]
}

jobs=() last_message='' failures=0
while true; do
    if run_round; then outcome="done"; elif grep -qz '^failed: ' "$reasons"; then outcome=failed; else outcome=working; fi
    # Only a Job's last message has the report, which would otherwise be printed with every change.
    [ "${#jobs[@]}" = 0 ] || [ "$outcome" = working ] || recovery_report >>"$notes"
    message=$({ reason_texts && cat "$notes"; } | awk '$0 == "" || !seen[$0]++')
    [ "$outcome" != "done" ] || message="the fleet is ready${message:+$'\n'$message}"
    : "${message:=working}"
    [ "$message" = "$last_message" ] || log "$message"
    last_message=$message
    if [ "$outcome" = failed ]; then failures=$((failures + 1)); else failures=0; fi
    if [ "${#jobs[@]}" != 0 ]; then
        # A failure ends the Job, so one that a failover or a restart causes gets time to pass.
        if [ "$failures" = 1 ]; then answer_jobs working "$message"; else answer_jobs "$outcome" "$message"; fi
    fi
    if [ "$outcome" = working ]; then pause 2; else pause 10; fi
done
