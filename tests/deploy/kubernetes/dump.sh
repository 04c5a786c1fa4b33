#!/usr/bin/env bash
# Prints what helps to explain a failure: the cluster's objects, its last events, and the end of each container's log.
set -uo pipefail
# shellcheck source=tests/deploy/kubernetes/common.sh
source "$(dirname "$0")/common.sh"

get() { kubectl get --all-namespaces --request-timeout 20s "$@" 2>&1; }

{
    get nodes,statefulsets,deployments,jobs,persistentvolumeclaims
    get pods --output wide
    get events --sort-by .lastTimestamp | tail -n 80
    # The files also have the log of a container's previous run.
    shopt -s nullglob
    for log in "$logs"/node-*/pods/*/*/*.log; do
        printf '\n==> %s\n' "${log#"$logs"/}"
        tail -n 40 "$log" | cut -d ' ' -f 4-
    done
} | cut -c 1-400
