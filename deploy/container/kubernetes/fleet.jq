# Definitions on the picture that update.sh takes in each round:
#   {sets: [StatefulSet], pods: [Pod], registry: NAME, cluster: `reeve cluster status`, groups: {NAME: `reeve group get`}}
# `cluster` is null and `groups` is empty while the registry does not answer.

def is_ready: .metadata.deletionTimestamp == null and any(.status.conditions[]?; .type == "Ready" and .status == "True");

# What Kubernetes reports about a pod that does not start.
def problems:
  (.status.conditions[]? | select(.type == "PodScheduled" and .status == "False") | .message // .reason),
  (.status.containerStatuses[]?.state.waiting // empty | [.reason, .message // empty] | join(": "));

def pod_names: .metadata.name as $set | [range(.spec.replicas) | "\($set)-\(.)"];

# Whether a name is that of one of the set's pods, at any replica count.
def is_pod_of($set): startswith($set + "-") and (ltrimstr($set + "-") | test("^[0-9]+$"));

def is_outdated($set): .metadata.labels["controller-revision-hash"] != $set.status.updateRevision;

def pod_of_node: .api_address | split(".")[0] | split(":")[0];

# On a group. A standby is `readable` once it has caught up and may be promoted. It need not be in the quorum, which
# leaves out the standbys in the primary's zone.
def is_healthy($name):
  if (.members | length) == 1 then
    any(.members[]; .name == $name and .state == "ready" and (.last_seen_ms // 1e9) < 15000)
  else
    any(.replication.members[]?;
      .name == $name and (.unhealthy | not) and (.role == "primary" or (.role == "standby" and .streaming and .readable)))
  end;

# On a group: its primary is not changing, and has confirmed a quorum.
def is_settled:
  (.members | length) == 1 or (.replication | . != null and .phase == "steady" and (.durability == "async"
    or (.synchronous_standbys != [] and .synchronous_standbys - [.members[] | select(.in_quorum).name] == [])));
