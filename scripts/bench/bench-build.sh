#!/usr/bin/env bash
# Builds the named programs for a measurement, into the profile's folder below the target folder.
# The profile is `release`, as for the packages, unless BENCH_PROFILE names another.
# The crates are always the same, so that none is built twice for other features.
#   scripts/bench/bench-build.sh reeve-registry reeve-bench
set -euo pipefail
cd "$(dirname "$0")/../.."

scripts/setup.sh bench
exec cargo build --locked --profile "${BENCH_PROFILE:-release}" -p reeve-registry -p reeve-bench -p reeve-cli -p reeve-agent \
    --features reeve-bench/peer "${@/#/--bin=}"
