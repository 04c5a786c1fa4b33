#!/usr/bin/env bash
# Prints a folder with tools that test the REST API, as locked in crates/web/tests/tools. Each set is installed once, and
# again when its lock file or interpreter changes.
#   scripts/tools/rest-tools.sh node      Spectral and newman, in node_modules/.bin
#   scripts/tools/rest-tools.sh python    Schemathesis, for bin/python
set -euo pipefail
cd "$(dirname "$0")/../../crates/web/tests/tools"

fail() {
    printf 'rest-tools: %s\n' "$@" >&2
    exit 1
}

case ${1-} in
node) interpreter=node lock=package-lock.json ;;
python) interpreter=python3 lock=requirements.txt ;;
*) fail "usage: scripts/tools/rest-tools.sh node|python" ;;
esac
command -v $interpreter >/dev/null || fail "$interpreter is missing" "try: scripts/setup.sh test"
sum=$({ $interpreter --version && cat $lock; } | sha256sum | cut -c 1-16)
cache=$HOME/.cache/reeve/rest-tools
kept=$cache/$1-$sum
mkdir -p "$cache"
# Two at once would install twice.
exec 9>"$cache/$1.lock"
flock 9

if [ ! -d "$kept" ]; then
    draft=$(mktemp -d "$cache/draft.XXXXXX")
    trap 'rm -rf "$draft"' EXIT
    echo "rest-tools: installing the tools for $1, once" >&2
    if [ "$1" = node ]; then
        cp package.json $lock "$draft/"
        npm ci --prefix "$draft" --ignore-scripts --no-audit --no-fund --loglevel=error >&2 || fail "npm could not install $PWD/$lock"
    else
        python3 -m venv "$draft" >&2 || fail "cannot create a virtual environment" "on Debian: apt-get install python3-venv"
        "$draft/bin/python" -m pip install --quiet --disable-pip-version-check --no-deps --only-binary :all: \
            --requirement $lock >&2 || fail "pip could not install $PWD/$lock"
    fi
    chmod 755 "$draft"
    mv -T "$draft" "$kept"
fi
echo "$kept"
