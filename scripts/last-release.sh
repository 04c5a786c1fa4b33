#!/usr/bin/env bash
# Prints the folder with the last release's programs, which it builds from the git history on first use.
# REEVE_LAST_RELEASE_BIN_DIR names ready-made ones instead. Exit 3: this checkout lacks that commit.
set -euo pipefail
cd "$(dirname "$0")/.."

commit=32243215
programs=${REEVE_LAST_RELEASE_BIN_DIR:-$HOME/.cache/reeve/release-$commit}
if [ -z "${REEVE_LAST_RELEASE_BIN_DIR:-}" ] && [ ! -d "$programs" ]; then
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "last-release: this checkout lacks commit $commit; run: git fetch --unshallow" >&2
        exit 3
    fi
    echo "last-release: building $commit; this takes about 15 minutes, once" >&2
    mkdir -p "${programs%/*}"
    work=$(mktemp -d "${programs%/*}/building.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    git archive "$commit" | tar --extract --directory "$work"
    (cd "$work" && env -u RUSTC_WORKSPACE_WRAPPER CARGO_TARGET_DIR=target CARGO_INCREMENTAL=0 \
        cargo build --quiet --locked -p reeve-cli -p reeve-agent -p reeve-registry) >&2
    install -D -t "$work/programs" "$work"/target/debug/{reeve,reeve-agent,reeve-registry}
    mv --no-target-directory "$work/programs" "$programs"
fi
echo "$programs"
