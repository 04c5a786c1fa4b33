# shellcheck shell=bash disable=SC2154
# Replaces the pods that differ from their StatefulSet, and removes the members whose pods were scaled away.
#
#   REEVE_UPDATES_PAUSED          if `true`, replace no pod
#   REEVE_DISCARD_UNLOGGED_ROWS   if `true`, switch over even if that empties unlogged tables

picture=$round/picture.json
# By group: when its last switchover failed, and why.
declare -A switchover_failed_at switchover_error

# query [OPTIONS] FILTER: reads the round's picture, with the definitions of fleet.jq.
query() { jq -L "$here/kubernetes" "${@:1:$#-1}" "include \"fleet\"; ${!#}" "$picture"; }

# It runs before the round asks the registry, so that the registry's answer is never older than a pod's readiness.
read_pods() {
    local name code
    : >"$round/sets.json"
    for name in $(sets_of "${nodes[@]}" "${members[@]}"); do
        code=0
        kube GET "/apis/apps/v1/namespaces/$NAMESPACE/statefulsets/$name" >>"$round/sets.json" 2>"$round/error" || code=$?
        case $code in
        0) ;;
        4) waiting "waiting for the StatefulSet $name, which does not exist" || true ;;
        *) waiting "$(<"$round/error")" || return ;;
        esac
    done
    kube GET pods >"$round/pods.json" 2>"$round/error" || waiting "$(<"$round/error")"
}

take_picture() {
    local group recovering=false
    : >"$round/details.json"
    # Only `group get` shows replication. A group without an answer counts as unhealthy.
    for group in $(jq -r '.groups[] | select(.members[1]).name | select(IN($ARGS.positional[]))' "$round/groups.json" \
        --args "${groups[@]}"); do
        reeve group get "$group" --timeout 5s -o json >>"$round/details.json" 2>/dev/null || true
    done
    ! is_recovering || recovering=true
    jq -c --slurpfile sets "$round/sets.json" --slurpfile status "$round/status.json" \
        --slurpfile listed "$round/groups.json" --slurpfile details "$round/details.json" \
        --arg registry "$registry" --arg self "$HOSTNAME" --argjson recovering "$recovering" '{
            sets: [$sets[] | del(.metadata.managedFields, .spec.template)],
            pods: [.items[] | del(.metadata.managedFields) | .spec |= {nodeName}],
            $registry, $self, $recovering, paused: (env.REEVE_UPDATES_PAUSED == "true"),
            cluster: $status[0], groups: ([$listed[].groups[], $details[] | {key: .name, value: .}] | from_entries)
        }' "$round/pods.json" >"$picture"
}

replace_pods() {
    local step action subject uid
    step=$(jq -L "$here/kubernetes" -f "$here/kubernetes/next-pod.jq" "$picture") || failed "no step of the update was chosen" || return
    IFS='|' read -r action subject uid < <(jq -r '[.action, .pod // .group // .reason // (.outdated // [] | join(", ")), .uid // ""]
        | join("|")' <<<"$step")
    case $action in
    done) [ -z "$subject" ] || echo "updates are paused, and these pods are outdated: $subject" >>"$notes" ;;
    wait) waiting "$subject" ;;
    evict) evict "$subject" "$uid" ;;
    switchover) switch_over "$subject" ;;
    transfer-leader)
        reeve cluster transfer-leader --timeout 30s >/dev/null 2>"$round/error" || waiting "$(<"$round/error")" || return
        waiting "another node now leads the registry"
        ;;
    esac
}

# Unlike a deletion, an eviction is refused if another pod has gone down since the picture, as by a drain of its node.
evict() {
    jq -n --arg name "$1" --arg uid "$2" \
        '{apiVersion: "policy/v1", kind: "Eviction", metadata: {$name}, deleteOptions: {preconditions: {$uid}}}' |
        kube POST "pods/$1/eviction" >/dev/null 2>"$round/error" || waiting "$1 cannot be replaced yet. $(<"$round/error")" || return
    waiting "replacing $1"
}

switch_over() {
    local group=$1 command=(reeve group switchover "$1" --reason "the primary's pod is outdated") plan loss code=0
    # A switchover that was undone may have closed every connection.
    if [ -n "${switchover_failed_at[$group]:-}" ] && [ $((SECONDS - ${switchover_failed_at[$group]})) -lt 600 ]; then
        failed "the switchover of $group failed, and is repeated after ten minutes: ${switchover_error[$group]}" || return
    fi
    [ "${REEVE_DISCARD_UNLOGGED_ROWS:-}" != true ] || command+=(--discard-unlogged-rows)
    plan=$(attempt "$group cannot switch over" "${command[@]}" --dry-run --timeout 10s -o json) || return
    loss=$(jq -r '.review.consequences[]? | select(.kind == "unlogged_rows" and (.accepted | not)).description' <<<"$plan")
    [ -z "$loss" ] || failed "the primary of $group is outdated, but $loss. To accept that, run" \
        "\`reeve group switchover $group --discard-unlogged-rows\`, or set updates.discardUnloggedRows" \
        "(without Helm, REEVE_DISCARD_UNLOGGED_ROWS=true)" || return
    "${command[@]}" --timeout 2m >/dev/null 2>"$round/error" || code=$?
    switchover_error[$group]=$(<"$round/error")
    [ "$code" != 8 ] || switchover_failed_at[$group]=$SECONDS
    case $code in
    0) waiting "$group has switched over" ;;
    6 | 7) waiting "${switchover_error[$group]}" ;;
    *) failed "${switchover_error[$group]}" ;;
    esac
}

# The StatefulSet and REEVE_MEMBERS must both have dropped the member, and its pod must be gone.
remove_members() {
    local group member code=0 names=()
    for member in "${members[@]}"; do names+=("$(name_of "$member")"); done
    # shellcheck disable=SC2016
    while read -r -u 4 group member; do
        attempt "$member has no pod any more, but was not removed from $group" reeve group remove-member "$group" "$member" \
            --confirm "$member" --reason "its StatefulSet was scaled down" --no-wait --timeout 10s >/dev/null &&
            waiting "removed $member from $group" || code=1
    done 4< <(query -r --arg listed "${names[*]}" '. as $fleet | .sets[] | .metadata.name as $set | pod_names as $wanted
        | $fleet.groups[$set] | select(.fenced | not) | .members[]?
        | select(.name as $name | any(.endpoints[]; .host | startswith("\($name).\($set)."))).name | select(is_pod_of($set))
        | select(IN($wanted[], ($listed | split(" ")[]), $fleet.pods[].metadata.name) | not) | "\($set) \(.)"')
    return "$code"
}
