#!/usr/bin/env bash
# Checks the alerts and runs their tests with promtool. Exit 3: the tool could not be had here.
set -euo pipefail
promtool=$("$(dirname "$0")/../tools/prometheus.sh" promtool)
cd "$(dirname "$0")/../../deploy/prometheus"

"$promtool" check rules ./*.rules.yml
"$promtool" test rules tests/*.yml
