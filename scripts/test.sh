#!/usr/bin/env bash
# Everything that must hold: format, one instrumented build that is linted as it goes, all tests, coverage. Seconds per phase.
#   scripts/test.sh                  the whole workspace, with the coverage gate
#   scripts/test.sh -p reeve-domain  one package, coverage shown but not judged
set -euo pipefail
cd "$(dirname "$0")/.."

: "${CARGO_TARGET_DIR:=$HOME/.cache/reeve/target}"
export CARGO_TARGET_DIR
packages=("$@")
formatted=("$@")
gate=--no-gate
# The whole workspace comes with the faults that the checks must find; what is shipped is built without them.
[ $# -gt 0 ] || { packages=(--workspace --features reeve-registry/mutants,reeve-agent/mutants); formatted=(--all); gate=; }

phase() {
    local name=$1 began=$SECONDS
    shift
    echo "== $name"
    "$@"
    echo "== $name: $((SECONDS - began)) s"
}

profiles=$CARGO_TARGET_DIR/profiles
objects=$profiles/objects
said=$profiles/tests.txt
# Stories that this machine could not play write a line here; their tests pass.
export REEVE_NOT_PLAYED=$profiles/not-played.txt
# Each fleet and each PostgreSQL of the agent's tests says here what its files hold in clear (crates/local/src/leak.rs).
export REEVE_LEAK_REPORT=$profiles/leaks.txt
instrument() {
    # %4m: four files per binary, shared by its processes; %c: mapped while they run, so that kill -9 loses nothing.
    RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/rustc.sh LLVM_PROFILE_FILE="$profiles/%4m%c.profraw" "$@"
}
build() {
    instrument cargo build --locked "${packages[@]}" --all-targets
    instrument cargo build --locked "${packages[@]}" --bins --tests --message-format=json 2>/dev/null |
        sed -n 's/.*"executable":"\([^"]*\)".*/\1/p' | sort -u >"$objects"
    scripts/coverage.sh --readable "$objects"
}
# The oldest PostgreSQL that is served, where it is installed, for agents in tests and for those that fleets start: the newest
# has a run of its own.
take_oldest() {
    local bin=/usr/lib/postgresql/15/bin
    [ -x "$bin/postgres" ] || return 0
    "$bin/postgres" --version
    export REEVE_TEST_PG_BIN=$bin REEVE_AGENT_POSTGRES__BIN_DIR=$bin
}
# The hand on PostgreSQL once more, on the newest 18 that can be had; it comes without pg_basebackup, so no standbys.
run_newest() {
    local bin status=0
    bin=$(scripts/postgres.sh) || status=$?
    if [ $status = 3 ]; then
        echo "tests on the newest PostgreSQL: it could not be had here" | tee -a "$REEVE_NOT_PLAYED"
        return 0
    fi
    [ $status = 0 ] || return $status
    "$bin/postgres" --version
    local tests=(--test={steps,walls,allowlist,logins,second_wall,readiness,leavings,neighbours})
    REEVE_TEST_PG_BIN=$bin in_lanes "${tests[*]}" "${tests[*]}"
}
run_cargo() { instrument cargo test --locked --no-fail-fast "${packages[@]}" "$@" 2>&1; }
# What cargo says, without the programs that it has only passed over.
without_passed_over() {
    local line named=
    while IFS= read -r line; do
        case $line in
        "     Running "* | "   Doc-tests "*) named=$line$'\n' ;;
        *) printf '%s\n' "$named$line" && named= ;;
        esac
    done
}
# Two are meant to take all that a machine has. The third has temporary files of its own, and sees nobody's locks on ports.
alone=(flood many_watchers two_commands)
# Two `cargo test` at once, each with its arguments, that share the programs between them (scripts/lane.sh). What the second
# one says comes last, but for where it is: a test that hangs there is named.
in_lanes() {
    local first second taken status=0 other=$profiles/lane.txt
    read -ra first <<<"$1"
    read -ra second <<<"$2"
    taken=$(mktemp -d "$profiles/taken.XXXXXX")
    touch "${alone[@]/#/$taken/}"
    local runner=(--config "target.$(rustc --print host-tuple).runner = ['$PWD/scripts/lane.sh', '$taken']")
    run_cargo "${runner[@]}" "${second[@]}" | without_passed_over | tee "$other" |
        sed -nuE 's/^ *(Running .*|test .* has been running .*)/== second lane: \1/p' &
    local lane=$!
    run_cargo "${runner[@]}" "${first[@]}" | without_passed_over | tee -a "$said" || status=$?
    wait $lane || status=$?
    tee -a "$said" <"$other"
    return $status
}
# How long the short set of faults took (docs/testing.md), as its tests say themselves. One that is slow is told of, and has
# passed all the same.
time_faults() {
    awk -v most=480 '
        /^ +Running / { is_fault = $2 ~ /^tests\/(scenarios|linear|watch|once)\.rs$/ }
        /^test result: / && is_fault { took += $NF }
        END {
            if (took) printf "== the short set of faults: %d s\n", took
            if (took > most) printf "== WARNING: the short set of faults shall take no more than %d s\n", most
        }' "$said"
}
judge_leaks() {
    awk '
        /^searched / { fleets++; files += $2; bytes += $3 }
        /^found / { found++; print }
        END {
            printf "%d fleets and instances, %d files, %d MB: %d with a secret in clear\n", fleets, files, bytes / 1e6, found
            exit found > 0 || !files
        }' "$REEVE_LEAK_REPORT"
}
# What only reckons, for minutes and by a clock of its own (the simulation, every flipped bit), runs in the gaps of what
# waits for processes.
run_tests() {
    local reckoned=$profiles/reckoned.txt status=0
    if [ -n "$gate" ]; then
        run_cargo | tee "$said"
        return
    fi
    (
        renice -n 19 "$BASHPID" >/dev/null
        # Asked for by kind, tests run of a package that has none of its own, too.
        run_cargo --exclude reeve-client-bare --lib -- ::sim:: ::flips::
    ) >"$reckoned" &
    local reckoning=$! others="-- --skip ::sim:: --skip ::flips::"
    in_lanes "$others" "--tests $others" || status=$?
    run_cargo "${alone[@]/#/--test=}" | tee -a "$said" || status=$?
    wait $reckoning || status=$?
    tee -a "$said" <"$reckoned"
    return $status
}

rm -rf "$profiles"
mkdir -p "$profiles"
phase format cargo fmt "${formatted[@]}" --check
phase "build and lints" build
[ $# -gt 0 ] || phase "libraries of foreign clients" scripts/foreign.sh
take_oldest
phase tests run_tests
[ $# -gt 0 ] || phase "tests on the newest PostgreSQL" run_newest
if [ $# = 0 ] || [ -e "$REEVE_LEAK_REPORT" ]; then phase "secrets in what the tests wrote" judge_leaks; fi
phase coverage scripts/coverage.sh "$profiles" "$objects" $gate

echo "== $SECONDS s in all; what cargo test said:"
grep -E '^ +(Running|Doc-tests) |^test result: ' "$said"
time_faults
if [ -s "$REEVE_NOT_PLAYED" ]; then
    echo "== passed without having been played here:"
    sort -u "$REEVE_NOT_PLAYED"
fi
