#!/usr/bin/env bash
# Prints the folder with the last release's programs, which it builds from the git history on first use.
# REEVE_LAST_RELEASE_BIN_DIR names ready-made ones instead. Exit 3: this checkout lacks that commit.
set -euo pipefail
cd "$(dirname "$0")/../.."

commit=c2ad7153
programs=${REEVE_LAST_RELEASE_BIN_DIR:-$HOME/.cache/reeve/release-$commit}
if [ -z "${REEVE_LAST_RELEASE_BIN_DIR:-}" ] && [ ! -d "$programs" ]; then
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "last-release: this checkout lacks commit $commit; run: git fetch --unshallow" >&2
        exit 3
    fi
    echo "last-release: building $commit; this takes several minutes, once" >&2
    mkdir -p "${programs%/*}"
    work=$(mktemp -d "${programs%/*}/building.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    git archive "$commit" | tar --extract --directory "$work"
    # With today's profiles, features and folder, cargo reuses each dependency that has not changed since the release.
    sed -i '/^\[profile\./,$d' "$work/Cargo.toml"
    sed -n '/^\[profile\./,$p' Cargo.toml >>"$work/Cargo.toml"
    shared=${CARGO_TARGET_DIR:-$HOME/.cache/reeve/target}
    (cd "$work" && env -u RUSTC_WORKSPACE_WRAPPER CARGO_BUILD_BUILD_DIR="$shared" CARGO_TARGET_DIR=target CARGO_INCREMENTAL=0 \
        AWS_LC_SYS_NO_JITTER_ENTROPY=1 cargo build --quiet --locked --workspace --bin reeve --bin reeve-agent --bin reeve-registry --example clinic) >&2
    install -D -t "$work/programs" "$work"/target/debug/{reeve,reeve-agent,reeve-registry}
    mv --no-target-directory "$work/programs" "$programs"
fi
echo "$programs"
