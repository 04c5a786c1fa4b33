# Makes `state.json`, from which the chart's check refuses harmful values. The input is the picture that fleet.jq
# describes, $old is the previous file or null, and $release is this pod's.
include "fleet";

. as $fleet
| ([.sets[].metadata.name] + ($old.groups // {} | keys)) as $names
| [.groups[] | select(.name | IN($names[]))] as $groups
| any(.sets[] | select(.metadata.name == $fleet.registry) as $set
  | $fleet.pods[] | select(.metadata.name | is_pod_of($fleet.registry)) | is_outdated($set); .) as $is_updating
| {
  format: 1,
  cluster: .cluster.cluster,
  region: ($groups[0].region // $region),
  release: (if $is_updating then $old.release // ([.cluster.nodes[].program_version // empty] | min) else $release end),
  nodes: ([.cluster.nodes[] | pod_of_node | select(is_pod_of($fleet.registry))] | unique | length),
  stores: [$stores.stores[].url],
  registry_stores: [$stores.stores[] | select((.registry_backups.newest_time // "") != "").url],
  groups: ($groups | map(. as $group | {key: .name, value: {
    members: [.members[].name],
    databases,
    fenced,
    healthy: (is_settled and all(.members[].name; . as $name | $group | is_healthy($name))),
    postgres: ([.members[].postgres_version | scan("^[0-9]+") | tonumber] | max)
  }}) | from_entries)
}
