#!/usr/bin/env bash
# Lints shell with shellcheck and Python with ruff. Exit 3: a tool could not be had here.
set -euo pipefail
cd "$(dirname "$0")/.."

version=0.17.8
venv=$HOME/.cache/reeve/ruff-$version
command -v shellcheck >/dev/null || exit 3
[ -x "$venv/bin/ruff" ] || { python3 -m venv "$venv" && "$venv/bin/pip" install --quiet "ruff==$version"; } || exit 3

git ls-files -z '*.sh' .ci/run ':!scripts/bench.sh' | xargs -0 shellcheck
"$venv/bin/ruff" check --no-cache
