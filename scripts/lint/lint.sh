#!/usr/bin/env bash
# Lints shell with shellcheck and Python with ruff, and type-checks the Python scripts. Exit 3: a tool could not be had here.
set -euo pipefail
cd "$(dirname "$0")/../.."

version=0.17.8
venv=$HOME/.cache/reeve/ruff-$version
command -v shellcheck >/dev/null || { echo "lint: shellcheck is missing" >&2 && exit 3; }
[ -x "$venv/bin/ruff" ] || { python3 -m venv "$venv" && "$venv/bin/pip" install --quiet "ruff==$version"; } || exit 3
mypy_version=2.5.0
mypy_venv=$HOME/.cache/reeve/mypy-$mypy_version
[ -x "$mypy_venv/bin/mypy" ] || { python3 -m venv "$mypy_venv" && "$mypy_venv/bin/pip" install --quiet "mypy==$mypy_version"; } || exit 3

git ls-files -z '*.sh' .ci/run ':!scripts/bench/bench.sh' | xargs -0 shellcheck
"$venv/bin/ruff" check --no-cache
"$mypy_venv/bin/mypy" --strict --cache-dir=/dev/null scripts/*/*.py
sphinx_python=$(scripts/docs/site.sh --python)
"$mypy_venv/bin/mypy" --strict --cache-dir=/dev/null --python-executable "$sphinx_python" scripts/docs/site/conf.py
scripts/clients/python.sh check
node=$(scripts/tools/tool.sh node)
PATH=${node%/*}:$PATH
scripts/tools/browser.sh lint
scripts/tools/oidc-provider.sh lint
