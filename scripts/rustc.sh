#!/usr/bin/env bash
# Compiles one of the workspace's crates with clippy's driver, so that one build serves the programs, the tests and the lints.
# scripts/cargo.sh sets it as RUSTC_WORKSPACE_WRAPPER.
# It needs bash: dash drops variables with a dash in their name, such as CARGO_BIN_EXE_reeve-agent.
rustc=$1
shift
# A lint never stops the build, because a newer clippy must not break `make demo`. `make lint` fails on any warning.
lints=(--cap-lints=warn)
# Tests may unwrap, read files and look at the clock.
case " $* " in
*" --test "* | *"/examples/"* | *" examples/"* | *" --crate-name build_script_"*)
    lints+=(-Aclippy::unwrap_used -Aclippy::disallowed_methods -Aclippy::disallowed_types)
    ;;
esac
# A crate's first build writes no incremental state: that takes time and disk, and most crates are never edited. Cargo's
# own switch would rebuild everything when it changes.
arguments=("$@")
for at in "${!arguments[@]}"; do
    case ${arguments[at]} in
    metadata=*) unit=${arguments[at]#*=} ;;
    incremental=*) folder=${arguments[at]#*=} option=$at ;;
    esac
done
if [ -n "${option-}" ] && mkdir -p "$folder" && mkdir "$folder/built-$unit" 2>/dev/null; then
    unset "arguments[option]" "arguments[option - 1]"
fi
exec "${rustc%rustc}clippy-driver" "$rustc" "${arguments[@]}" "${lints[@]}"
