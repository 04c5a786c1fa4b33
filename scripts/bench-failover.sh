#!/usr/bin/env bash
# Measures the write gap of Reeve and of Patroni after the same faults, and prints a table. Keep the machine quiet.
#   scripts/bench-failover.sh [--trials N] [--tenants N] [--faults LIST] [--busy-minutes N] [--grow-to TENANTS]
set -euo pipefail
cd "$(dirname "$0")/.."

: "${CARGO_TARGET_DIR:=$HOME/.cache/reeve/target}"
export CARGO_TARGET_DIR

version=4.1.5
cache=$HOME/.cache/reeve
python=python3
# Under root Patroni runs as another user, who cannot read root's home, nor a Python that is installed there.
if [ "$(id -u)" = 0 ]; then
    cache=/opt/reeve
    python=/usr/bin/python3
fi
venv=$cache/patroni-$version
if [ ! -x "$venv/bin/patroni" ]; then
    "$python" -m venv "$venv" || {
        echo "bench-failover: $python cannot make a virtual environment; on Debian: apt-get install python3-venv" >&2
        exit 1
    }
    "$venv/bin/pip" install --quiet "patroni[etcd3]==$version" psycopg2-binary==2.9.13
fi

etcd=$(scripts/etcd.sh "$CARGO_TARGET_DIR/bench/etcd")
scripts/bench-build.sh reeve-registry reeve-agent reeve-bench-failover
exec "$CARGO_TARGET_DIR/release/reeve-bench-failover" --patroni "$venv/bin" --etcd "$etcd" "$@"
