# Chooses the next step of an update from the picture that fleet.jq describes. The registry comes first, then each group.
#   {action: "evict", pod, uid}      {action: "transfer-leader"}      {action: "switchover", group}
#   {action: "wait", reason}         {action: "done", outdated: [POD]}
# With `paused`, no pod is replaced. With `recovering`, only a pod that does not run is.
include "fleet";

def wait($reason): {action: "wait", reason: "waiting for \($reason)"};
def evict: {action: "evict", pod: .name, uid};

# One set, in the terms that the registry and the groups share.
def summary($fleet):
  . as $set
  | .metadata.name as $name
  | ($name == $fleet.registry) as $is_registry
  | $fleet.groups[$name] as $group
  | {
    $name,
    is_observed: (.status.observedGeneration == .metadata.generation),
    is_settled: (if $is_registry then ($fleet.cluster.leader_id // 0) > 0 else $group != null and ($group | is_settled) end),
    check: (if $is_registry then "reeve cluster status" else "reeve group get \($name)" end),
    hand_over: (if $is_registry then {action: "transfer-leader"} else {action: "switchover", group: $name} end),
    pods: [pod_names[] as $pod
      | ([$fleet.pods[] | select(.metadata.name == $pod and .metadata.deletionTimestamp == null)][0]) as $object
      | ([$fleet.cluster.nodes[]? | select(pod_of_node == $pod)] | max_by(.id)) as $node
      | {
        name: $pod,
        uid: $object.metadata.uid,
        outdated: ($object != null and ($object | is_outdated($set))),
        running: any($object.status.containerStatuses[]?; .state.running != null),
        ready: ($object | is_ready),
        healthy: (if $is_registry then $node.unreachable == null and ($node.role | IN("leader", "follower"))
          else $group != null and ($group | is_healthy($pod)) end),
        leads: (if $is_registry then $node.role == "leader" else $group.primary == $pod end)
      }]
  };

def step($may_replace):
  . as $set
  | [.pods[] | select(.ready and .healthy | not).name] as $unwell
  | [.pods[] | select(.outdated and $may_replace)] as $outdated
  # An outdated pod may be the only unwell one. It then goes first, so that corrected settings repair a bad update.
  | ([$outdated[] | select($unwell - [.name] == [])] | sort_by(.leads | not) | last) as $next
  | if $next != null and (.pods | length) == 1 then $next | evict
    elif $next != null and .is_settled and ($next.leads and $next.healthy | not) then $next | evict
    elif $unwell != [] then wait("\($unwell | join(", ")) to be ready and healthy; see `\(.check)`")
    elif .is_settled | not then wait("\(.name) to settle; see `\(.check)`")
    elif $next != null then .hand_over
    else empty end;

. as $fleet
| (.paused | not) as $may_replace
# A fenced group serves no tenant, and its pods may never become ready.
| [.sets[] | select($fleet.groups[.metadata.name].fenced | not) | summary($fleet)]
| sort_by(.name != $fleet.registry)
| . as $sets
| first(
  (.[] | select(.is_observed | not) | wait("Kubernetes to see the change of \(.name)")),
  # The admin pod ends before the other sets have all been changed.
  ($fleet.pods[].metadata | select(.name == $fleet.self and .deletionTimestamp != null) | wait("the next admin pod")),
  # Replacing a pod that does not run takes nothing down, and no other pod may be able to become ready before that.
  (.[].pods[] | select($may_replace and .outdated and (.running | not)) | evict),
  (select($fleet.recovering) | wait("the recovery")),
  ($fleet.pods[].metadata | select(.deletionTimestamp != null).name
    | select(is_pod_of($sets[].name)) | wait("\(.) to stop")),
  (.[] | step($may_replace)),
  {action: "done", outdated: [.[].pods[] | select(.outdated).name]}
)
