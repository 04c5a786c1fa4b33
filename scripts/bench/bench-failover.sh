#!/usr/bin/env bash
# Measures the write gap of Reeve and of Patroni after the same faults, and prints a table. Keep the machine quiet.
#   scripts/bench/bench-failover.sh [--trials N] [--tenants N] [--faults LIST] [--busy-minutes N] [--grow-to TENANTS]
set -euo pipefail
cd "$(dirname "$0")/../.."

: "${CARGO_TARGET_DIR:=$HOME/.cache/reeve/target}"
export CARGO_TARGET_DIR

patroni=$(scripts/tools/patroni.sh)
etcd=$(scripts/tools/etcd.sh "$CARGO_TARGET_DIR/bench/etcd")
scripts/bench/bench-build.sh reeve-registry reeve-agent reeve-bench-failover
exec "$CARGO_TARGET_DIR/release/reeve-bench-failover" --patroni "$patroni" --etcd "$etcd" "$@"
