#!/usr/bin/env bash
# A registry and an etcd of three nodes each on this machine, measured in turns; prints ratios, draws plots,
# profiles the nodes, and says where they are kept.
#   scripts/bench/bench.sh                 about half an hour after the build; keep the machine quiet
#   scripts/bench/bench.sh --quick         whether it works at all
#   scripts/bench/bench.sh --pgo [OPTIONS] measures the registry of `make release-pgo`, not that of the packages
#   scripts/bench/bench.sh --part profile  only where the nodes' processor time goes
#   scripts/bench/bench.sh --plot SUMMARY --to DIR   draws a kept summary, and measures nothing
set -euo pipefail
cd "$(dirname "$0")/../.."

: "${CARGO_TARGET_DIR:=$HOME/.cache/reeve/target}"
export CARGO_TARGET_DIR BENCH_PROFILE=release
results=$CARGO_TARGET_DIR/bench

arguments=$*
if [ "${1-}" = --pgo ]; then
    BENCH_PROFILE=lto
    shift
fi
built=$CARGO_TARGET_DIR/$BENCH_PROFILE

commit=$(git rev-parse --short HEAD 2>/dev/null || echo unknown)
[ -z "$(git status --porcelain 2>/dev/null)" ] || commit+=-dirty
scripts/bench/bench-build.sh reeve-bench
case " $* " in
*" --plot"[\ =]* | *" --help "* | *" -h "*) exec "$built/reeve-bench" "$@" ;;
esac
if [ $BENCH_PROFILE = lto ]; then
    scripts/release/release-pgo.sh reeve-registry
    programs=$CARGO_TARGET_DIR/dist
else
    scripts/bench/bench-build.sh reeve-registry
    programs=$built
fi

etcd=$(scripts/tools/etcd.sh "$results/etcd")
memory=$(awk '/^MemTotal/ { printf "%.0f GiB", $2 / 1048576 }' /proc/meminfo)
"$built/reeve-bench" --etcd "$etcd" --bin-dir "$programs" \
    --commit "$commit" --out "$results/summary.json" "$@"
case " $* " in
*" --part"[\ =]*) ;;
*)
    echo "Commit $commit, $(nproc) cores, $memory, Linux $(uname -r), $(uname -m); \`make bench${arguments:+ ARGS=\"$arguments\"}\`." \
        >"$results/machine.md"
    ;;
esac
