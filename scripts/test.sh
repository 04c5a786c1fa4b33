#!/usr/bin/env bash
# Checks the format and the lints, and runs the tests, all on the development build (scripts/cargo.sh).
#   scripts/test.sh                  the quick tier
#   scripts/test.sh --all            both tiers
#   scripts/test.sh --long           only what --all adds to the quick tier
#   scripts/test.sh --lint           no tests
#   scripts/test.sh --shard N/M      one of M parts of the tests; the last part also has the checks that are not divided
#   scripts/test.sh --failed         what has failed, in any run, and has not passed since
# Further arguments select tests: -p PACKAGE, -E FILTERSET, part of a test's name, or other options of `cargo nextest run`.
# A selection builds only the tests of its packages, and runs no other check.
# COVERAGE=1 also reports coverage, and gates it if a whole tier has run.
# With CI=true, the run fails if this machine has to skip anything.
set -euo pipefail
cd "$(dirname "$0")/.."

: "${CARGO_TARGET_DIR:=$HOME/.cache/reeve/target}"
export CARGO_TARGET_DIR

needs_node='kind(test) & test(/^(long::)?(console|node_package|rest|sign_in)::|^packages::(long::)?(clients|fifty)_|::spectral_/)'
tier=quick
shard=
only_failed=false
packages=()
filter="all()"
nextest_args=()
usage() { echo "test: $1" >&2 && exit 2; }
while [ $# -gt 0 ]; do
    case $1 in
    --all | --long | --lint) tier=${1#--} ;;
    --shard) shard=${2:?$1 needs N/M} && shift ;;
    --failed) only_failed=true ;;
    -p | --package) packages+=(-p "${2:?$1 needs a package}") && shift ;;
    -E | --filterset) filter+=" & (${2:?$1 needs a filterset})" && shift ;;
    *) nextest_args+=("$1") ;;
    esac
    shift
done
is_selection() { [ "$filter" != "all()" ] || [ ${#packages[@]} -gt 0 ] || [ ${#nextest_args[@]} -gt 0 ]; }
if [ -n "$shard" ]; then
    [[ $shard =~ ^[1-9][0-9]*/[1-9][0-9]*$ && ${shard%/*} -le ${shard#*/} ]] || usage "SHARD is $shard; give it as 2/4, for example"
fi
if $only_failed && { [ -n "$shard" ] || is_selection; }; then
    usage "FAILED=1 runs the failures of all shards; give no SHARD and select no tests"
fi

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
# One file for each check that failed when it last ran. For nextest, the file lists the tests.
failures=$CARGO_TARGET_DIR/failures
scratch=$(mktemp -d)
# Unlike the scratch folder, PostgreSQL's user can read this one.
postgres=$(mktemp -d)
trap 'rm -rf "$scratch" "$postgres"' EXIT
trap 'exit 130' INT
is_interrupted=false
failed=()
written_reports=()
# Tests that this machine cannot run write a line here, and pass.
export REEVE_NOT_PLAYED=$scratch/not-played.txt
# Each fleet and each PostgreSQL of the agent's tests says here what its files hold in clear (crates/local/src/leak_scan.rs).
export REEVE_LEAK_REPORT=$scratch/leaks.txt

# Cargo repeats the warnings of crates that it need not compile again.
build_and_lint() {
    local targets=(--all-targets --features reeve-bench/programs)
    # No test runs the benchmarks, so the quick tier does not build them.
    [ "$tier" != quick ] || targets=(--bins --tests --examples)
    scripts/cargo.sh build "${targets[@]}"
    scripts/cargo.sh build "${targets[@]}" --message-format=json 2>/dev/null >"$scratch/build.json"
    if grep -q '^{"reason":"compiler-message"' "$scratch/build.json"; then
        echo "== failed: lints; see the warnings above"
        exit 1
    fi
    # Tests take these programs, instead of having cargo check them (crates/local/src/system/binaries.rs).
    export REEVE_BIN_DIR=$CARGO_TARGET_DIR/debug
}
# check NAME COMMAND: runs a check that shards do not divide, if it belongs to this run.
check() {
    local name=$1 began=$SECONDS
    shift
    if $only_failed; then
        [ -e "$failures/$name" ] || return 0
    elif [ "$tier" = long ] || is_selection || [ "${shard%/*}" != "${shard#*/}" ]; then
        return 0
    fi
    echo "== $name"
    if "$@" 2>&1 | tee "$scratch/output"; then
        rm -f "$failures/$name"
    else
        failed+=("$name") && touch "$failures/$name"
        # Repeated at the end, where a long log is read.
        tail -n 12 "$scratch/output" >>"$scratch/last-lines"
    fi
    echo "== $name: $((SECONDS - began)) s"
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
# with_cached_initdb COMMAND: the quickstart's check and the long tier run the real initdb each time.
with_cached_initdb() {
    if [ -z "${REEVE_TEST_PG_BIN-}" ]; then
        "$@"
        return
    fi
    scripts/testing/cached-initdb.sh --install "$REEVE_TEST_PG_BIN" "$postgres"
    REEVE_TEST_PG_BIN=$postgres/bin REEVE_AGENT_POSTGRES__BIN_DIR=$postgres/bin "$@"
}
# The quick tier keeps its files in memory, where fsync is free. It needs room for several fleets, and runs scripts from there.
memory_or_disk() {
    local needed_kb=$((4 << 20))
    if [ -z "${TMPDIR-}" ] && findmnt --types tmpfs --options rw,nonoexec /dev/shm >/dev/null &&
        [ "$(df --block-size=1K --output=avail /dev/shm | tail -n 1)" -ge $needed_kb ] &&
        [ "$(awk '/^MemAvailable/ { print $2 }' /proc/meminfo)" -ge $needed_kb ]; then
        echo /dev/shm
    else
        echo "${TMPDIR:-/tmp}"
    fi
}
# Without them, the upgrade test reports itself as skipped.
build_last_release() {
    local programs status=0
    programs=$(scripts/release/last-release.sh) || status=$?
    [ $status != 3 ] || return 0
    [ $status = 0 ] || return $status
    export REEVE_LAST_RELEASE_BIN_DIR=$programs
}
# nextest NAME LIST FILTERSET [OPTIONS]: failures are added to that list, and the remaining phases still run.
nextest() {
    local name=$1 list=$failures/$2 filterset=$3 junit=target/nextest/default/junit.xml report
    shift 3
    report=$reports/$name${shard:+-${shard/\//-of-}}.xml
    if $only_failed; then
        [ -e "$list" ] || return 0
        report=$reports/$name-failed.xml
        filterset="($filterset) & ($(scripts/testing/test_results.py filterset "$list"))"
    fi
    $has_node || filterset="($filterset) - ($needs_node)"
    echo "== temporary files are in ${TMPDIR:-/tmp}"
    rm -f "$junit"
    # Ctrl-C ends the whole run, once the failures so far are recorded.
    trap 'is_interrupted=true' INT
    # A hash of its name decides a test's shard, so a new test moves no other.
    scripts/cargo.sh nextest run "${packages[@]}" --ignore-default-filter -E "$filterset" \
        ${shard:+--partition "hash:$shard"} "$@" "${nextest_args[@]}" || failed+=("$name")
    trap 'exit 130' INT
    if [ -e "$junit" ]; then
        mv "$junit" "$report"
        written_reports+=("$report")
        scripts/testing/test_results.py record "$report" "$list"
    fi
    if $is_interrupted; then exit 130; fi
}
run_tests() {
    # A selection that matches no test is an error. One tier of a shard or of the failures may be empty.
    local if_empty=--no-tests=fail
    if [ -n "$shard" ] || $only_failed; then if_empty=--no-tests=pass; fi
    if [ "$tier" = all ] && is_selection; then
        nextest tests tests "$filter"
        return
    fi
    [ "$tier" = long ] || TMPDIR=$(memory_or_disk) with_cached_initdb nextest tests tests "default() & $filter" $if_empty
    [ "$tier" = quick ] || nextest tests-long tests "not default() & $filter" $if_empty
}
# The workspace build turns on every feature of the client, so it misses code that only compiles with one of them.
lint_minimal_client() {
    AWS_LC_SYS_NO_JITTER_ENTROPY=1 cargo clippy --locked -p reeve-client --no-default-features -- -D warnings
}
# Without Node 26 its tests are listed as skipped, and coverage is not gated.
has_node=true
choose_node() {
    local node
    if node=$(scripts/tools/tool.sh node); then
        [ "$node" = "$(command -v node)" ] || PATH=${node%/*}:$PATH
        return
    fi
    has_node=false
    echo "the tests of the Node package, the console, REST and sign-in: install Node 26, or micromamba" >>"$REEVE_NOT_PLAYED"
}
install_node_libraries() {
    scripts/clients/node.sh build && scripts/tools/browser.sh && scripts/tools/rest-tools.sh node && scripts/tools/oidc-provider.sh
}
# Where they cannot be installed, their tests are listed as skipped.
install_key_services() {
    local tool
    for tool in vault moto_server; do
        scripts/tools/tool.sh $tool >/dev/null || [ $? = 3 ] || return 1
    done
}
run_newest() {
    local bin status=0 none=fail
    local tests='package(=reeve-agent) | package(=reeve-database) | package(=reeve-system) & test(/^external::/)'
    tests+=' | package(=reeve-deploy) & test(/^lifecycle::(a_few|long::many)_seeds_/)'
    bin=$(scripts/tools/postgres.sh) || status=$?
    if [ $status = 3 ]; then
        echo "the agent's tests on PostgreSQL 18: install the package postgresql-18, or micromamba" >>"$REEVE_NOT_PLAYED"
        return 0
    fi
    [ $status = 0 ] || return $status
    "$bin/postgres" --version
    # conda-forge has no pgaudit. The quick tier runs its test on Debian's PostgreSQL.
    [ -e "$bin/../lib/pgaudit.so" ] || tests="($tests) - test(/^audit_log::pgaudit_/)"
    if is_selection || [ -n "$shard" ] || $only_failed; then none=pass; fi
    PATH=$bin:$PATH REEVE_TEST_PG_BIN=$bin REEVE_AGENT_POSTGRES__BIN_DIR=$bin TMPDIR=$(memory_or_disk) \
        nextest tests-postgres-18 tests-postgres-18 "($tests) & kind(test) & $filter" --no-tests=$none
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
    if ! scripts/tools/llvm.sh cov >/dev/null 2>&1; then
        echo "coverage and its gate: run rustup component add llvm-tools" >>"$REEVE_NOT_PLAYED"
        return
    fi
    if [ "$tier" != long ] && [ -z "$shard" ] && ! $only_failed && ! is_selection && $has_node; then gate=(); fi
    scripts/cargo.sh build "${packages[@]}" --bins --tests --message-format=json 2>/dev/null |
        sed -n 's/.*"executable":"\([^"]*\)".*/\1/p' | sort -u >"$objects"
    scripts/testing/coverage.sh "$profiles" "$objects" "${gate[@]}" || failed+=(coverage)
}
check_leaks() { judge_leaks || failed+=(secrets); }
has_agent_tests() { [ ${#packages[@]} -eq 0 ] || [[ " ${packages[*]} " =~ \ reeve-(agent|database|deploy|system)\  ]]; }

mkdir -p "$reports" "$failures"
if $only_failed && [ -z "$(ls -A "$failures")" ]; then
    echo "== no failure is recorded in $failures"
    exit 0
fi
if [ "${COVERAGE:-}" = 1 ]; then
    rm -rf "$profiles"
    mkdir -p "$profiles"
    # %4m: four files per binary, shared by its processes. %c: mapped while they run, so that kill -9 loses nothing.
    export LLVM_PROFILE_FILE=$profiles/%4m%c.profraw
fi
choose_node
if ! is_selection; then
    phase format cargo fmt --all --check
    phase "build and lints" build_and_lint
    [ "$tier" = quick ] || check client-without-features lint_minimal_client
    [ "$tier" != lint ] || exit ${#failed[@]}
    phase "libraries of the Python and Node clients" scripts/tools/interop.sh
    phase "Vault and moto" install_key_services
    if $has_node; then phase "the Node package, and the web tests' libraries" install_node_libraries; fi
    phase "the Python package" scripts/clients/python.sh install
    if [ "$tier" != quick ]; then
        phase Schemathesis scripts/tools/rest-tools.sh python
        phase "programs of the last release" build_last_release
    fi
fi
take_oldest
phase tests run_tests
check doc-tests scripts/cargo.sh test --no-fail-fast --doc
TMPDIR=$(memory_or_disk) check quickstart scripts/docs/check_quickstart.py "$CARGO_TARGET_DIR/debug"
if [ "$tier" != quick ] && has_agent_tests; then phase "tests on the newest PostgreSQL" run_newest; fi
if [ -e "$REEVE_LEAK_REPORT" ] || { ! is_selection && ! $only_failed; }; then
    phase "scan of test files for leaked secrets" check_leaks
fi
if [ "${COVERAGE:-}" = 1 ]; then phase coverage report_coverage; fi

if [ ${#written_reports[@]} -gt 0 ]; then
    echo "== the slowest tests"
    scripts/testing/test_results.py slowest "${written_reports[@]}"
fi
echo "== $SECONDS s in total; JUnit reports are in $reports"
if [ -s "$REEVE_NOT_PLAYED" ]; then
    echo "== skipped on this machine:"
    sort -u "$REEVE_NOT_PLAYED"
    [ "${CI:-}" != true ] || failed+=("skipped with CI=true")
fi
if [ ${#failed[@]} -gt 0 ]; then
    [ ! -e "$scratch/last-lines" ] || cat "$scratch/last-lines"
    echo "== failed: ${failed[*]}"
    echo "== to run only the failures, repeat the command with FAILED=1, and without SHARD and ARGS"
    exit 1
fi
if $only_failed && [ -n "$(ls -A "$failures")" ]; then
    echo "== not run, because they are in the long tier, were renamed or were removed:"
    grep -r '' "$failures"
    [ "$tier" != all ] || rm "$failures"/*
fi
