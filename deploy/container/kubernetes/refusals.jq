# Compares the chart's values with what the namespace holds.
#   Input       [the list of StatefulSets, the list of claims, the ConfigMap reeve-state or {}]
#   Arguments   $program and $postgres, the new image's `reeve version` and `psql --version`; and check.sh's variables
#   Output      "new" or "existing", for the fleet; or else the refusals on standard error, and status 1

def bytes:
  capture("^(?<number>[0-9.]+(e[0-9]+)?)((?<unit>[kKMGTPE])(?<binary>i)?|(?<milli>m))?$")
  | (.number | tonumber) as $number
  | if .milli then $number / 1000
    else $number * pow(if .binary then 1024 else 1000 end; {k: 1, K: 1, M: 2, G: 3, T: 4, P: 5, E: 6}[.unit // ""] // 0)
    end;

def ordinal: capture("-(?<number>[0-9]+)$").number | tonumber;
def recovery_of_group: (capture("-r(?<number>[0-9]+)$").number | tonumber) // 0;
def is_group: . != "reeve-admin" and . != "reeve-registry";
def is_ours: .metadata.labels["app.kubernetes.io/part-of"] == "reeve";
def kubectl: "kubectl -n \(env.NAMESPACE)";
def names: map(.name) | join(" ");

# How the values name a StatefulSet.
def key: if is_group then "groups.\(sub("-r[0-9]+$"; ""))" else ltrimstr("reeve-") end;

def read_set: {
  name: .metadata.name,
  is_helms: (.metadata.labels["app.kubernetes.io/managed-by"] == "Helm"),
  replicas: .spec.replicas,
  ready: (.status.readyReplicas // 0),
  size: .spec.volumeClaimTemplates[0].spec.resources.requests.storage,
  class: (.spec.volumeClaimTemplates[0].spec.storageClassName // ""),
  env: (.spec.template.spec.containers[0].env // [] | map({key: .name, value}) | from_entries)
};

def read_claim: (.metadata.name | capture("^data-(?<pod>(?<set>.+)-[0-9]+)$")) + {
  name: .metadata.name,
  is_ours: is_ours,
  created: .metadata.creationTimestamp,
  size: .spec.resources.requests.storage,
  class: (.spec.storageClassName // "")
};

# The rules below take {wanted, sets, claims, state}, and yield a text for each refusal.

def old_claims:
  .wanted as $wanted
  | .claims | map(select($wanted[.set])) | select(. != [])
  | "the registry's volumes are gone, but these volumes of an earlier fleet remain: \(names)\n"
    + "  To recover that fleet from its store, raise `recovery` by one; they can then stay.\n"
    + "  If you no longer need their data: \(kubectl) delete pvc \(names)";

def pod_network:
  def number: split(".") | reduce .[] as $part (0; . * 256 + ($part | tonumber));
  def holds($address):
    split("/") as [$first, $bits]
    | pow(2; 32 - ($bits | tonumber)) as $size
    | ($first | number / $size | floor) == ($address | number / $size | floor);
  env.POD_IP as $address
  | select($address | contains(":") | not)
  | select(env.REEVE_ALLOW | split(",") | any(select(contains(":") | not) | holds($address)) | not)
  | "this pod has the address \($address), which is outside `allow` (\(env.REEVE_ALLOW)), so no pod could reach a tenant\n"
    + "  Add the pod network to `allow`.";

def made_by_kustomize:
  select(.state == null)
  | [.sets[] | select(.is_helms | not)] | select(. != [])
  | "Helm did not create these StatefulSets, and their admin pod has not recorded the fleet: \(names)\n"
    + "  First upgrade them to this release with `kubectl apply -k`, and wait until all pods have been replaced.";

def renamed:
  (.sets["reeve-admin"].env // {}) as $running
  | ["cluster", .state.cluster // $running.REEVE_CLUSTER, env.REEVE_CLUSTER],
    ["region", .state.region // $running.REEVE_REGION, env.REEVE_REGION]
  | select(.[1] != null and .[1] != .[2])
  | "`\(.[0])` cannot change from \(.[1]) to \(.[2])\n  Set `\(.[0]): \(.[1])`.";

def other_store:
  .state.stores // [] | map(rtrimstr("/"))
  | select(. != [] and all(. != (env.REEVE_STORE_URL | rtrimstr("/"))))
  | "`store.url` is \(env.REEVE_STORE_URL), but the fleet's backups go to \(join(" and "))\n"
    + "  Set it back, or first add the new store with `reeve backup store add`.";

def other_release:
  def minor: split(".")[:2] | map(tonumber);
  $program.version as $release
  | .state.release // empty
  | minor as $old | ($release | minor) as $new
  | if $new < $old then
      "the image has Reeve \($release), which cannot open the data of the running \(.)\n"
      + "  Use an image of \($old | map(tostring) | join(".")) or of the next release."
    elif $new | IN($old, [$old[0], $old[1] + 1], [$old[0] + 1, 0]) | not then
      "the image has Reeve \($release), but an upgrade from \(.) cannot skip a release\n  Upgrade to each release in turn."
    else empty end;

# A lost fleet's claims may remain, so the newest claim shows which recovery this fleet comes from.
def current_recovery: .claims | map(select(.set | is_group)) | max_by(.created) | .set // empty | recovery_of_group;

def other_recovery:
  current_recovery
  | select(. != (env.REEVE_RECOVERY // "0" | tonumber))
  | "`recovery` is \(env.REEVE_RECOVERY // 0), but this namespace holds a fleet with `recovery: \(.)`\n"
    + "  Keep that number. Only if this fleet is lost for good: uninstall the release, delete the claims of reeve-admin\n"
    + "  and reeve-registry, and install with a higher number.";

def removed_groups:
  . as $all
  | (current_recovery // 0) as $recovery
  | [.sets[].name, .claims[].set] | unique[]
  | select(is_group and $all.wanted[.] == null and recovery_of_group == $recovery)
  | $all.state.groups[.] as $group
  | if $group == null then
      select(($all.sets[.].ready // 0) > 0)
      | "the values lack the group \(.), which runs, and the admin pod has not recorded whether it has tenants\n"
        + "  Keep `\(key)` until the admin pod is ready."
    else
      select($group.databases != 0 or ($group.fenced | not))
      | "the values lack the group \(.), which \(if $group.databases == 0 then "is not fenced" else "still has databases" end)\n"
        + "  Keep `\(key)`, or first run `reeve group drain \(.)` and `reeve group fence \(.)`."
    end;

def fewer_nodes:
  .sets["reeve-registry"] as $set
  # A recovery's temporary node is not the StatefulSet's.
  | ([.state.nodes // $set.ready, $set.replicas | values] | min // 0) as $nodes
  | select(.wanted["reeve-registry"].replicas < $nodes)
  | "the registry has \($nodes) nodes, and `registry.nodes` cannot be lowered\n  Keep the number that you had.";

# The rules below take {name, wanted, set, claims, group} of one StatefulSet. `set` and `group` may be null.

def volume:
  (.name | key) as $key
  | .wanted as $wanted
  | (.claims | map(select((.pod | ordinal) < $wanted.replicas))) as $claims
  | ($wanted.size | bytes) as $size
  # Without its StatefulSet, a claim has the default class by name, which says nothing about the values.
  | (if .set then [.set.class] elif $wanted.storageClass == "" then [] else $claims | map(.class) end
     | map(select(. != $wanted.storageClass)) | first) as $old_class
  | ([.set // $claims[] | .size] | max_by(bytes)) as $largest
  | ($claims | map(select((.size | bytes) < $size))) as $small
  | if $old_class then
      "`\($key).volume.storageClass` cannot change from \($old_class | tojson) to \($wanted.storageClass | tojson)\n"
      + "  Set it back. If the fleet has never started, uninstall it and delete its claims instead."
    elif $largest and ($largest | bytes) > $size then
      "the volumes of \(.name) cannot shrink from \($largest) to \($wanted.size)\n  Set `\($key).volume.size` to \($largest)."
    elif if .set then (.set.size | bytes) < $size else $small != [] end then
      "Helm cannot enlarge the volumes of \(.name) to \($wanted.size). Run this, which restarts no pod, and repeat your command:"
      + ([
          ($small | select(. != []) | "patch pvc \(names) --patch '\({spec: {resources: {requests: {storage: $wanted.size}}}} | tojson)'"),
          (.set // empty | "delete statefulset \(.name) --cascade=orphan")
        ] | map("\n  \(kubectl) \(.)") | add)
    else empty end;

def fewer_members:
  select(.name | is_group)
  | .wanted.replicas as $wanted
  | select(.set == null or $wanted < .set.replicas)
  | (.group.members // [] | map(select(ordinal >= $wanted))) as $leaving
  | if .group == null then
      select((.set.ready // 0) > $wanted)
      | "\(.name) cannot lose a member before the admin pod has recorded its health\n  Keep `\(.name | key).members` until then."
    elif $leaving == [] then empty
    elif ($leaving | length) > 1 then
      "\(.name) would lose several members at once: \($leaving | join(" "))\n  Lower `\(.name | key).members` by one at a time."
    # The record is old while the admin pod is down, so Kubernetes must agree with it.
    elif .group.healthy and (.set.ready // 0) >= (.group.members | length) then empty
    else
      "\(.name) is not healthy or not running, so \($leaving[0]) may hold the only copy of some commits\n"
      + "  Keep `\(.name | key).members` until `reeve group get \(.name)` shows every member streaming."
    end;

def returning_members:
  select(.group)
  | . as $one
  | .claims
  | map(select((.pod | ordinal | . < $one.wanted.replicas and . >= ($one.set.replicas // 0)) and (.pod | IN($one.group.members[]) | not)))
  | select(. != [])
  | "a new member of \($one.name) cannot use the volume of one that was removed\n  First run: \(kubectl) delete pvc \(names)";

def other_postgres:
  ($postgres | capture("\\) (?<major>[0-9]+)").major | tonumber) as $major
  | select((.wanted.ownImage | not) and (.group.postgres // 0 | . != 0 and . != $major))
  | "\(.name) has the data of PostgreSQL \(.group.postgres), but the image has PostgreSQL \($major)\n"
    + "  Set `\(.name | key).image` to an image with \(.group.postgres). For a major upgrade, add a group and move the tenants.";

def each_set:
  . as $all
  | .wanted | to_entries[]
  | .key as $name
  | {$name, wanted: .value, set: $all.sets[$name], claims: ($all.claims | map(select(.set == $name))), group: $all.state.groups[$name]};

(env.REEVE_SETS | fromjson) as $wanted
| {
    $wanted,
    sets: (.[0].items | map(select(is_ours or $wanted[.metadata.name]) | read_set) | INDEX(.name)),
    claims: (.[1].items | map(read_claim | select(.is_ours or $wanted[.set]))),
    state: (.[2].data["state.json"] // "null" | fromjson)
  }
| (.claims | all(.set | is_group)) as $is_new
| [
    if $is_new then old_claims, pod_network
    elif .state and .state.format != 1 then "a later release of Reeve runs this fleet\n  Use that release's chart and image."
    else
      # After either of the first two, the other refusals would only mislead.
      first(made_by_kustomize, other_recovery)
      // (renamed, other_store, other_release, removed_groups, fewer_nodes,
        (each_set | volume, fewer_members, returning_members, other_postgres))
    end
  ]
| if . != [] then map("error: \(.)\n\n") | add | halt_error(1) elif $is_new then "new" else "existing" end
