#!/usr/bin/env bash
# Replaces the pods that differ from their StatefulSet, one at a time, and only while all the others are ready.
#   deploy/kubernetes/update.sh NAMESPACE [STATEFULSET...]     by default reeve-registry, and then reeve-db
# It needs kubectl and jq. It is safe to interrupt and to repeat.
set -euo pipefail

# A standby that has just become ready has yet to join the quorum.
settle=${SETTLE_SECONDS:-15}
poll=${POLL_SECONDS:-2}

[ $# -gt 0 ] || { echo "usage: $0 NAMESPACE [STATEFULSET...]" >&2 && exit 2; }
namespace=$1
shift
[ $# -gt 0 ] || set -- reeve-registry reeve-db

# Prints "done", "replace POD" or "wait REASON".
next_step() {
    local set pods
    set=$(kubectl -n "$namespace" get statefulset "$1" -o json) || return
    pods=$(kubectl -n "$namespace" get pods -l "app.kubernetes.io/name=$1" -o json) || return
    jq -rs '.[0] as $set
        | [.[1].items[] | select(.metadata.deletionTimestamp == null) | {
            name: .metadata.name,
            outdated: (.metadata.labels["controller-revision-hash"] != $set.status.updateRevision),
            ready: any(.status.conditions[]?; .type == "Ready" and .status == "True")
          }] as $pods
        | ([range($set.spec.replicas) | "\($set.metadata.name)-\(.)"] - [$pods[] | select(.ready).name]) as $unready
        | [$pods[] | select(.outdated and $unready - [.name] == []).name] as $next
        | if $set.status.observedGeneration != $set.metadata.generation then "wait for Kubernetes to see the change"
          elif $next != [] then "replace \($next | max)"
          elif $unready != [] then "wait for \($unready | join(", ")) to be ready"
          else "done" end' <<<"$set$pods"
}

# Unlike a deletion, an eviction is refused if another pod has gone down since the check, as by a drain of its node.
evict() {
    jq -n --arg pod "$1" '{apiVersion: "policy/v1", kind: "Eviction", metadata: {name: $pod}}' |
        kubectl create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - >/dev/null
}

for set in "$@"; do
    last=
    while true; do
        step=$(next_step "$set")
        [ "$step" = "$last" ] || echo "$set: $step"
        case $step in
        done) break ;;
        replace*)
            if [[ $last = wait* ]]; then
                sleep "$settle"
            else
                # kubectl prints why, and the next round tries again.
                evict "${step#replace }" || true
            fi
            ;;
        esac
        last=$step
        sleep "$poll"
    done
done
