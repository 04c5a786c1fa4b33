#!/usr/bin/env bash
# Prints a folder with the files of tests/sso and their locked packages, which are installed once.
#   scripts/tools/oidc-provider.sh         for the tests of single sign-on
#   scripts/tools/oidc-provider.sh lint    runs ESLint and tsc there instead
set -euo pipefail
cd "$(dirname "$0")/../../tests/sso"

command -v npm >/dev/null || { echo "oidc-provider: npm is missing; try: scripts/setup.sh test" >&2 && exit 1; }
files=(package.json package-lock.json provider.js dialects.js eslint.config.js tsconfig.json)
kept=$HOME/.cache/reeve/oidc-provider/$(cat "${files[@]}" | sha256sum | cut -c 1-16)
mkdir -p "${kept%/*}"
exec 9>"${kept%/*}/lock"
flock 9

if [ ! -d "$kept" ]; then
    draft=$(mktemp -d "${kept%/*}/draft.XXXXXX")
    trap 'rm -rf "$draft"' EXIT
    cp "${files[@]}" "$draft/"
    npm ci --prefix "$draft" --ignore-scripts --no-audit --no-fund --loglevel=error >&2
    chmod 755 "$draft"
    mv -T "$draft" "$kept"
fi

if [ "${1-}" = lint ]; then
    cd "$kept"
    node_modules/.bin/eslint --max-warnings 0 provider.js dialects.js
    node_modules/.bin/tsc
else
    echo "$kept"
fi
