#!/usr/bin/env bash
# rustc for the workspace's own crates (RUSTC_WORKSPACE_WRAPPER): one build judges each line and counts what runs.
# Dependencies are built plain, and shared with an ordinary build. Counters live in a mapped file (relocation lets them), so
# a killed process counts too.
# bash and not sh: dash drops variables with a dash in their name, as CARGO_BIN_EXE_reeve-agent has.
rustc=$1
shift
case " $* " in
*" --crate-name build_script_"*) exec "$rustc" "$@" ;;
esac
# What is shipped keeps every rule; tests may unwrap, read files and look at the clock.
lints=(-Dwarnings)
case " $* " in
*" --test "* | *"/benches/"* | *"/examples/"* | *" benches/"* | *" examples/"*)
    lints+=(-Aclippy::unwrap_used -Aclippy::disallowed_methods -Aclippy::disallowed_types)
    ;;
esac
# Branches are counted behind an unstable option: for these crates alone the stable compiler is told to allow it. Not for the
# registry, consensus and web: llvm-cov (22.1) crashes on their branches, such as those in async service traits. Elsewhere
# the bodies of async traits only delegate, and scripts/coverage.sh names the binary when one does not.
branches=(-Zcoverage-options=branch)
case " $* " in
*" --crate-name reeve_registry "* | *" --crate-name reeve_consensus "* | *" --crate-name reeve_web "*) branches=() ;;
esac
# The driver of clippy is the compiler with more eyes.
counting=(-Cinstrument-coverage "${branches[@]}" -Cllvm-args=-runtime-counter-relocation)
RUSTC_BOOTSTRAP=1 exec "${rustc%rustc}clippy-driver" "$rustc" "$@" "${lints[@]}" "${counting[@]}"
