#!/usr/bin/env bash
# Builds the named programs for a measurement, with fat LTO, into `lto` below the target folder.
# The packages are always the same, so that none is built twice for other features.
#   scripts/bench-build.sh reeve-registry reeve-bench
set -euo pipefail
cd "$(dirname "$0")/.."

exec cargo build --locked --profile lto -p reeve-registry -p reeve-bench -p reeve-cli -p reeve-agent --features reeve-bench/peer "${@/#/--bin=}"
