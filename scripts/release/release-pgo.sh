#!/usr/bin/env bash
# Builds the programs into `dist` below the target folder, the registry with profile-guided optimization: an instrumented
# build runs the benchmark's loads, and its profile guides a second build (docs/contributing/decisions/0027).
#   scripts/release/release-pgo.sh                  reeve, reeve-agent and reeve-registry
#   scripts/release/release-pgo.sh reeve-registry   only those that are named
set -euo pipefail
cd "$(dirname "$0")/../.."

: "${CARGO_TARGET_DIR:=$HOME/.cache/reeve/target}"
target=$(realpath -m "$CARGO_TARGET_DIR")
export CARGO_TARGET_DIR=$target BENCH_PROFILE=lto
dist=$target/dist
guided=$target/guided
host=$(rustc --print host-tuple)
[ $# -gt 0 ] || set -- reeve reeve-agent reeve-registry

# Each set of flags has a folder of its own, or each would build the world anew. With a target named, macros and build
# scripts go without them.
registry_with() {
    local folder=$1 flags
    shift
    read -ra flags <<<"${RUSTFLAGS-}"
    flags+=("$@")
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}") CARGO_TARGET_DIR=$guided/$folder \
        CARGO_BUILD_TARGET=$host scripts/bench/bench-build.sh reeve-registry
}

guided_registry() {
    local profdata counts=$guided/counts profile=$guided/registry.profdata counting=$guided/counting/$host/lto
    profdata=$(scripts/tools/llvm.sh profdata)
    registry_with counting "-Cprofile-generate=$counts" -Cdebuginfo=0
    scripts/bench/bench-build.sh reeve-bench
    # The same sources are not trained twice: other counts would build all of it anew.
    if [ "$counting/reeve-registry" -nt "$profile" ] || [ "$target/lto/reeve-bench" -nt "$profile" ]; then
        rm -rf "$counts"
        env -u LLVM_PROFILE_FILE "$target/lto/reeve-bench" --train --bin-dir "$counting"
        "$profdata" merge --output "$profile.new" "$counts"/*.profraw
        mv "$profile.new" "$profile"
    fi
    registry_with final "-Cprofile-use=$profile"
}

mkdir -p "$dist"
for program; do
    case $program in
    reeve-registry)
        guided_registry
        built=$guided/final/$host/lto/$program
        ;;
    reeve | reeve-agent)
        scripts/bench/bench-build.sh "$program"
        built=$target/lto/$program
        ;;
    *)
        echo "release-pgo: there is no program $program; there are reeve, reeve-agent and reeve-registry" >&2
        exit 2
        ;;
    esac
    install "$built" "$dist/$program"
    echo "release-pgo: $dist/$program"
done
