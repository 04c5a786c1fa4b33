#!/usr/bin/env bash
# Builds, checks and packs clients/node, in a copy under ~/.cache/reeve/node, with the libraries that test/package-lock.json pins.
#   scripts/clients/node.sh build            compile the package, its example and its tests, and print their folder
#   scripts/clients/node.sh lint             the same, then Prettier and ESLint
#   scripts/clients/node.sh format           rewrite the sources with Prettier
#   scripts/clients/node.sh test SUITE       run the tests in test/SUITE: unit, or fleet, moves, install and versions, which need REEVE_BIN_DIR
#   scripts/clients/node.sh pack DIR         write the npm tarball there, and print its path
#   scripts/clients/node.sh driver           the driver of the contract in tests/interop
#   scripts/clients/node.sh bench [OPTIONS]  the benchmark of the example
#   scripts/clients/node.sh load HOST [N]    start the example, and send it requests from N clients until stdin closes
# Exit 3: Node is missing or too old.
set -euo pipefail
repository=$(cd "$(dirname "$0")/../.." && pwd)
cache=$HOME/.cache/reeve/node
source=$repository/clients/node

fail() {
    printf 'node: %s\n' "$@" >&2
    exit 1
}

install_libraries() {
    libraries=$cache/$(cat "$source"/test/package{,-lock}.json | sha256sum | cut -c 1-16)
    [ ! -d "$libraries" ] || return 0
    echo "node: installing the libraries, once" >&2
    draft=$(mktemp -d "$cache/draft.XXXXXX")
    cp "$source"/test/package{,-lock}.json "$draft/"
    npm ci --prefix "$draft" --include=dev --ignore-scripts --no-audit --no-fund --loglevel=error >&2 ||
        fail "npm could not install clients/node/test/package-lock.json"
    mv -T "$draft" "$libraries"
}

sources() {
    tar --create --directory "$repository" --sort=name --mtime=@0 --owner=0 --group=0 \
        --exclude={node_modules,dist,generated} clients/node proto/reeve/v1 LICENSE
}

# Node finds the libraries in the folder above the copy.
compile() {
    local copy
    copy=$libraries/build-$(sources | sha256sum | cut -c 1-16)
    built=$copy/clients/node
    if [ -d "$copy" ]; then touch "$copy" && return 0; fi
    find "$libraries" -maxdepth 1 -name 'build-*' -mmin +1440 -exec rm -rf {} +
    draft=$(mktemp -d "$libraries/draft.XXXXXX")
    sources | tar --extract --touch --directory "$draft"
    (
        cd "$draft/clients/node"
        cp ../../LICENSE .
        node build.mjs
        mkdir -p example/node_modules/@reeve
        ln -s ../../.. example/node_modules/@reeve/client
        cd example
        # Generating needs no schema engine, but Prisma would download one.
        PRISMA_SCHEMA_ENGINE_BINARY=/bin/false CHECKPOINT_DISABLE=1 prisma generate --no-hints >/dev/null
        tsc
        tsc --project ../test
    ) >&2
    mv -T "$draft" "$copy"
}

# The tools, the tests and the example need Node 26; the package itself runs on Node 20 and later.
node=$("$repository/scripts/tools/tool.sh" node)
PATH=${node%/*}:$PATH
command -v npm >/dev/null || { echo "node: npm is missing" >&2 && exit 3; }
command=${1:-}
[[ $command =~ ^(build|lint|format|test|pack|driver|bench|load)$ ]] || fail "usage: build, lint, format, test SUITE, pack DIR, driver, bench or load HOST"
mkdir -p "$cache"
draft=''
trap 'rm -rf "$draft"' EXIT
exec 9>"$cache/lock"
flock 9
install_libraries
PATH=$libraries/node_modules/.bin:$PATH
[ "$command" = format ] || compile
exec 9>&-

export REEVE_REPOSITORY=$repository
style=('*.mjs' '{src,example/src}/**/*.ts' 'test/**/*.mts' '!**/generated/**' --log-level warn)
case $command in
build) echo "$built" ;;
lint) cd "$built" && prettier --check "${style[@]}" && eslint --max-warnings 0 ;;
format) cd "$source" && prettier --write "${style[@]}" ;;
test) exec node --enable-source-maps --test --test-concurrency=1 --test-reporter=spec "$built/test/${2:?name a suite}"/*.test.mjs ;;
pack)
    out=$(realpath -m "${2:?name a folder}")
    mkdir -p "$out"
    # npm would run `prepare` again, and replace the files that other tests use.
    draft=$(mktemp -d)
    cp -r "$built"/{dist,package.json,README.md,LICENSE} "$draft/"
    cd "$draft"
    npm pkg delete scripts devDependencies
    echo "$out/$(npm pack --loglevel=error --pack-destination "$out")"
    ;;
driver) exec node "$built/test/driver.mjs" ;;
bench) exec node "$built/test/bench/main.mjs" "${@:2}" ;;
load) exec node "$built/test/bench/load.mjs" "${@:2}" ;;
esac
