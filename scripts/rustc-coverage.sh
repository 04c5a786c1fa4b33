#!/usr/bin/env bash
# Runs scripts/rustc.sh with coverage counters. Relocation lets them live in a mapped file, so a killed process counts too.
counters=(-Cinstrument-coverage -Cllvm-args=-runtime-counter-relocation)
# Counting branches is an unstable option, which RUSTC_BOOTSTRAP allows. llvm-cov 22.1 crashes on the branches in async
# traits, so three crates go without. If another gains such a branch, scripts/testing/coverage.sh names its binary.
case " $* " in
*" --crate-name build_script_"*) counters=() ;;
*" --crate-name reeve_registry "* | *" --crate-name reeve_consensus "* | *" --crate-name reeve_web "*) ;;
*) counters+=(-Zcoverage-options=branch) ;;
esac
RUSTC_BOOTSTRAP=1 exec "${0%-coverage.sh}.sh" "$@" "${counters[@]}"
