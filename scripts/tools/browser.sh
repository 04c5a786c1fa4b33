#!/usr/bin/env bash
# Prints a folder with the node_modules of tests/browser, installed once for each lock file.
#   scripts/tools/browser.sh lint   checks the console's script and those tests with ESLint and tsc instead
set -euo pipefail
cd "$(dirname "$0")/../../tests/browser"

fail() {
    printf 'browser: %s\n' "$@" >&2
    exit 1
}

for tool in node npm; do command -v $tool >/dev/null || fail "$tool is missing" "try: scripts/setup.sh test"; done
kept=$HOME/.cache/reeve/browser/$(cat package.json package-lock.json | sha256sum | cut -c 1-16)
mkdir -p "${kept%/*}"
# Two at once would install twice.
exec 9>"${kept%/*}/lock"
flock 9
draft=$(mktemp -d "${kept%/*}/draft.XXXXXX")
trap 'rm -rf "$draft"' EXIT

if [ ! -d "$kept" ]; then
    echo "browser: installing the libraries of the browser tests, once" >&2
    mkdir "$draft/new"
    cp package.json package-lock.json "$draft/new/"
    npm ci --prefix "$draft/new" --ignore-scripts --no-audit --no-fund --loglevel=error >&2 ||
        fail "npm could not install tests/browser/package-lock.json"
    mv -T "$draft/new" "$kept"
fi
flock --unlock 9

if [ "${1-}" != lint ]; then
    echo "$kept"
    exit 0
fi
# Node looks for packages only above the file that imports them, so the files are checked in a copy.
cp ./*.js ./*.json ../../crates/web/src/console/assets/console.js "$draft/"
ln -s "$kept/node_modules" "$draft/"
cd "$draft"
node_modules/.bin/eslint .
node_modules/.bin/tsc
