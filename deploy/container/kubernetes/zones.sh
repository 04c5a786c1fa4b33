# shellcheck shell=bash disable=SC2154
# Gives each member the zone of its pod's node. A zone that cannot be read or set is left alone, and holds nothing up.

zone_label=topology.kubernetes.io/zone
# By pod: its zone, and until when it is skipped after a failure.
declare -A pod_zones zone_retry_at

set_zones() {
    local group member uid node current zone
    # shellcheck disable=SC2016
    while IFS='|' read -r -u 4 group member uid node current zone; do
        [ "$SECONDS" -ge "${zone_retry_at[$uid]:-0}" ] || continue
        set_zone 2>"$round/error" && continue
        log "the zone of $member was not set: $(<"$round/error")"
        zone_retry_at[$uid]=$((SECONDS + 600))
    done 4< <(query -r --arg key "$zone_label" '. as $fleet | .groups[.sets[].metadata.name] | select(. and (.fenced | not)) as $group
        | $group.members[] | select(.postgres_version != "").name as $name
        | $fleet.pods[] | select(.metadata.name == $name and .spec.nodeName)
        | [$group.name, $name, .metadata.uid, .spec.nodeName, $group.zones[$name] // "", .metadata.labels[$key] // ""] | join("|")')
}

set_zone() {
    if [ -z "${pod_zones[$uid]+known}" ]; then
        # Kubernetes copies the node's label to the pod from 1.35 on.
        [ -n "$zone" ] || zone=$(kube GET "/api/v1/nodes/$node" | jq -r --arg key "$zone_label" '.metadata.labels[$key] // ""') || return
        pod_zones[$uid]=$(tr '[:upper:]_.' '[:lower:][-*]' <<<"$zone")
    fi
    zone=${pod_zones[$uid]}
    # Azure labels a node without a zone 0.
    case $zone in "" | 0 | none | "$current") return 0 ;; esac
    reeve group set-member "$group" "$member" --zone "$zone" --reason "the zone of the node $node" --timeout 10s >/dev/null || {
        # The registry is unavailable, so the next round tries again.
        [ $? = 6 ]
    }
}
