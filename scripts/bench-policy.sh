#!/usr/bin/env bash
# Compares resolves and writes under 100 policies with none, in alternating rounds on one `reeve dev`.
#   scripts/bench-policy.sh BIN_DIR [ROUNDS] [SECONDS]    `make bench-policy` builds the programs
set -euo pipefail
cd "$(dirname "$0")/.."

PATH=${1:?the folder with reeve, reeve-registry and reeve-agent}:$PATH
rounds=${2:-2}
seconds=${3:-4}
dir=$(mktemp -d)
# PostgreSQL may run as another user.
chmod 711 "$dir"
export REEVE_CONFIG=$dir/admin.toml

reeve dev --regions vn --tenants 8 --examples deploy/examples --persist "$dir/fleet" >"$dir/dev.log" 2>&1 &
fleet=$!
trap 'kill $fleet 2>/dev/null && wait $fleet; rm -rf "$dir"' EXIT
until grep -q gRPC "$dir/dev.log"; do
    kill -0 $fleet 2>/dev/null || { cat "$dir/dev.log" >&2 && exit 1; }
    sleep 1
done
for tenant in $(reeve tenant ls -o name); do
    reeve tenant set "$tenant" --label env=prod --label "customer=$tenant" >/dev/null
done

# Every rule concerns the caller and the measured actions, and none forbids them.
for number in $(seq 100); do
    cat >"$dir/p$number.cedar" <<CEDAR
forbid (principal, action, resource is Tenant)
when { resource.labels.contains("env=prod") && resource.labels.contains("team=t$number") }
unless { principal in Group::"t$number" || context.source.isInRange(ip("10.$number.0.0/16")) };
CEDAR
done

# Prints the calls per second of one run.
rate() {
    reeve bench "$@" --seconds "$seconds" --warm-up 1s -o json |
        python3 -c 'import json, sys; run = json.load(sys.stdin); assert not run["errors"], run; print(run["per_second"])'
}

# A caller's request ids are limited to 100,000 a day. With two rounds, a full run holds one of the snapshots that
# nodes take every 20,000 entries.
measure() {
    local resolves writes
    resolves=$(rate resolve --in-flight 256)
    writes=$(rate write --changes-max $((40000 / rounds)))
    echo "$1 $resolves $writes" | tee -a "$dir/rates"
}

echo "policies resolves/s writes/s"
# State grows with each run, so the two kinds take turns at going first.
for round in $(seq "$rounds"); do
    if ((round % 2)); then
        measure 0
        for number in $(seq 100); do reeve policy apply "$dir/p$number.cedar" >/dev/null; done
        measure 100
    else
        measure 100
        for number in $(seq 100); do reeve policy rm "p$number" >/dev/null; done
        measure 0
    fi
done
awk '{ resolves[$1] += $2; writes[$1] += $3 }
    END { printf "with 100 policies: resolves %.2f x, writes %.2f x\n", resolves[100] / resolves[0], writes[100] / writes[0] }' "$dir/rates"
