#!/usr/bin/env bash
# Checks the format, makes one instrumented build that clippy lints as it goes, runs the tests and reports coverage.
#   scripts/test.sh                  tier one, with the coverage gate
#   scripts/test.sh --all            both tiers, with the coverage gate
#   scripts/test.sh --long           only what --all adds to tier one
# Further arguments select tests: -p PACKAGE, -E FILTERSET, part of a test's name, or other options of `cargo nextest run`.
# A selection runs no doc tests, and its coverage is shown but not gated.
set -euo pipefail
cd "$(dirname "$0")/.."

: "${CARGO_TARGET_DIR:=$HOME/.cache/reeve/target}"
export CARGO_TARGET_DIR
# Always the whole workspace: tests start the programs of other crates, and another selection would rebuild dependencies
# with other features. `mutants` adds the injected bugs, which shipped programs are built without.
packages=(--workspace --features "reeve-registry/mutants,reeve-agent/mutants")

needs_node='kind(test) & test(/^(console|node_package|rest|sign_in)::|^packages::(clients|fifty)_|::spectral_/)'
tier=one
selected_packages=
filter="all()"
nextest_args=()
while [ $# -gt 0 ]; do
    case $1 in
    --all | --long) tier=${1#--} ;;
    -p | --package) selected_packages+="${selected_packages:+ | }package(=${2:?$1 needs a package})" && shift ;;
    -E | --filterset) filter+=" & (${2:?$1 needs a filterset})" && shift ;;
    *) nextest_args+=("$1") ;;
    esac
    shift
done
[ -z "$selected_packages" ] || filter+=" & ($selected_packages)"
is_selection() { [ "$filter" != "all()" ] || [ ${#nextest_args[@]} -gt 0 ]; }
is_full_run() { [ "$tier" != long ] && ! is_selection; }

phase() {
    local name=$1 began=$SECONDS
    shift
    echo "== $name"
    "$@"
    echo "== $name: $((SECONDS - began)) s"
}

profiles=$CARGO_TARGET_DIR/profiles
objects=$profiles/objects
reports=$CARGO_TARGET_DIR/junit
failed=()
# Stories that this machine could not play write a line here; their tests pass.
export REEVE_NOT_PLAYED=$profiles/not-played.txt
# Each fleet and each PostgreSQL of the agent's tests says here what its files hold in clear (crates/local/src/leak_scan.rs).
export REEVE_LEAK_REPORT=$profiles/leaks.txt
# Tests take the instrumented programs as they are, instead of building their own (crates/local/src/system/binaries.rs).
export REEVE_BIN_DIR=$CARGO_TARGET_DIR/debug
instrument() {
    # %4m: four files per binary, shared by its processes; %c: mapped while they run, so that kill -9 loses nothing.
    RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/rustc.sh LLVM_PROFILE_FILE="$profiles/%4m%c.profraw" "$@"
}
build() {
    instrument cargo build --locked "${packages[@]}" --all-targets
    instrument cargo build --locked "${packages[@]}" --bins --tests --message-format=json 2>/dev/null |
        sed -n 's/.*"executable":"\([^"]*\)".*/\1/p' | sort -u >"$objects"
}
# The oldest PostgreSQL that is served, where it is installed, for agents in tests and for those that fleets start: the newest
# has a run of its own.
take_oldest() {
    local bin=/usr/lib/postgresql/15/bin
    [ -x "$bin/postgres" ] || return 0
    "$bin/postgres" --version
    export REEVE_TEST_PG_BIN=$bin REEVE_AGENT_POSTGRES__BIN_DIR=$bin
    # Debian's /usr/bin/psql is a Perl wrapper, which takes longer to start than most queries run.
    PATH=$bin:$PATH
}
# Tier one keeps its files in memory, where fsync is free. It needs room for several fleets, and runs scripts from there.
keep_files_in_memory() {
    local needed_kb=$((4 << 20))
    if [ -z "${TMPDIR-}" ] && findmnt --types tmpfs --options rw,nonoexec /dev/shm >/dev/null &&
        [ "$(df --block-size=1K --output=avail /dev/shm | tail -n 1)" -ge $needed_kb ] &&
        [ "$(awk '/^MemAvailable/ { print $2 }' /proc/meminfo)" -ge $needed_kb ]; then
        export TMPDIR=/dev/shm
    fi
    echo "== temporary files are in ${TMPDIR:-/tmp}"
}
# Without them, the upgrade test reports itself as skipped.
build_last_release() {
    local programs status=0
    programs=$(scripts/last-release.sh) || status=$?
    [ $status != 3 ] || return 0
    [ $status = 0 ] || return $status
    export REEVE_LAST_RELEASE_BIN_DIR=$programs
}
# nextest REPORT PROFILE FILTERSET [OPTIONS]: a failure is recorded, so that the remaining phases still run.
nextest() {
    local report=$1 profile=$2 filterset=$3 junit
    shift 3
    junit=target/nextest/$profile/junit.xml
    rm -f "$junit"
    $has_node || filterset="($filterset) - ($needs_node)"
    instrument cargo nextest run --locked "${packages[@]}" --profile "$profile" -E "$filterset" "$@" "${nextest_args[@]}" ||
        failed+=("$report")
    [ ! -e "$junit" ] || mv "$junit" "$reports/$report.xml"
}
run_tests() {
    case $tier in
    one) nextest tests default "$filter" ;;
    all) nextest tests all "$filter" ;;
    long) nextest tests-long default "not default() & $filter" --ignore-default-filter --no-tests=warn ;;
    esac
}
run_doc_tests() {
    instrument cargo test --locked --no-fail-fast "${packages[@]}" --doc || failed+=(doc-tests)
}
run_quickstart() {
    instrument scripts/check_quickstart.py "$REEVE_BIN_DIR" || failed+=(quickstart)
}
# The workspace build turns on every feature of the client, so it misses code that only compiles with one of them.
check_minimal_client() {
    cargo clippy --locked -p reeve-client --no-default-features -- -D warnings || failed+=(client-without-features)
}
# Without Node 20.19 its tests are listed as skipped, and coverage is not gated.
has_node=true
choose_node() {
    local node
    if node=$(scripts/tool.sh node); then
        [ "$node" = "$(command -v node)" ] || PATH=${node%/*}:$PATH
        return
    fi
    has_node=false
    echo "the tests of the Node package, the console, REST and sign-in: install Node 20.19, or micromamba" >>"$REEVE_NOT_PLAYED"
}
install_node_libraries() {
    scripts/node.sh build && scripts/browser.sh && scripts/rest-tools.sh node && scripts/oidc-provider.sh
}
# Where they cannot be installed, their tests are listed as skipped.
install_key_services() {
    local tool
    for tool in vault moto_server; do
        scripts/tool.sh $tool >/dev/null || [ $? = 3 ] || return 1
    done
}
run_newest() {
    local bin status=0 none=fail
    bin=$(scripts/postgres.sh) || status=$?
    if [ $status = 3 ]; then
        echo "the agent's tests on PostgreSQL 18: install the package postgresql-18, or micromamba" >>"$REEVE_NOT_PLAYED"
        return 0
    fi
    [ $status = 0 ] || return $status
    "$bin/postgres" --version
    if is_selection; then none=pass; fi
    REEVE_TEST_PG_BIN=$bin REEVE_AGENT_POSTGRES__BIN_DIR=$bin \
        nextest tests-postgres-18 all "package(=reeve-agent) & kind(test) & $filter" --no-tests=$none
}
judge_leaks() {
    awk '
        /^searched / { fleets++; files += $2; bytes += $3 }
        /^found / { found++; print }
        END {
            printf "%d fleets and instances, %d files, %d MB: %d with a secret in plain text\n", fleets, files, bytes / 1e6, found
            exit found > 0 || !files
        }' "$REEVE_LEAK_REPORT"
}
report_coverage() {
    local gate=(--no-gate)
    if is_full_run && $has_node; then gate=(); fi
    scripts/coverage.sh "$profiles" "$objects" "${gate[@]}" || failed+=(coverage)
}
check_leaks() { judge_leaks || failed+=(secrets); }

rm -rf "$profiles" "$reports"
mkdir -p "$profiles" "$reports"
phase format cargo fmt --all --check
phase "build and lints" build
if is_full_run; then phase "client without default features" check_minimal_client; fi
if is_full_run; then phase "libraries of the Python and Node clients" scripts/interop.sh; fi
if is_full_run; then phase "Vault and moto" install_key_services; fi
choose_node
if is_full_run && $has_node; then phase "the Node package, and the web tests' libraries" install_node_libraries; fi
if is_full_run; then phase "the Python package" scripts/python.sh install; fi
if [ "$tier" != one ] && ! is_selection; then phase Schemathesis scripts/rest-tools.sh python; fi
if [ "$tier" != one ] && ! is_selection; then phase "programs of the last release" build_last_release; fi
take_oldest
if [ "$tier" = one ]; then keep_files_in_memory; fi
phase tests run_tests
if is_full_run; then phase "doc tests" run_doc_tests; fi
if is_full_run; then phase quickstart run_quickstart; fi
[ "$tier" = one ] || phase "tests on the newest PostgreSQL" run_newest
if is_full_run || [ -e "$REEVE_LEAK_REPORT" ]; then phase "scan of test files for leaked secrets" check_leaks; fi
phase coverage report_coverage

echo "== $SECONDS s in total; JUnit reports are in $reports"
if [ -s "$REEVE_NOT_PLAYED" ]; then
    echo "== skipped on this machine:"
    sort -u "$REEVE_NOT_PLAYED"
fi
if [ ${#failed[@]} -gt 0 ]; then
    echo "== failed: ${failed[*]}"
    exit 1
fi
