#!/usr/bin/env bash
# Uses the last commit as a stranger would, outside the checkout: `cargo install --git` and `reeve dev`, then
# `reeve-client` as the dependency of a new project. Both are built from nothing.
set -euo pipefail

cd "$(dirname "$0")/../.."
url=file://$PWD
commit=$(git rev-parse --short=12 HEAD)
work=$(mktemp -d)
dev=''
trap '[ -z "$dev" ] || { kill "$dev" && wait "$dev"; } || true; rm -rf "$work"' EXIT
# Under root, PostgreSQL runs as another user.
chmod 755 "$work"
cd "$work"
export CARGO_TARGET_DIR=$work/target REEVE_CONFIG=$work/context.toml PATH=$work/bin:$PATH
unset REEVE_BIN_DIR REEVE_COMMIT

# Without optimization or debug information, which would only make this check slower.
export CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0
cargo install --debug --config 'profile.dev.package."*".opt-level=0' --locked --root "$work" --git "$url" --rev "$commit" \
    reeve-cli reeve-registry reeve-agent
reeve version | grep --fixed-strings "$commit"
reeve dev --nodes 1 --regions vn --tenants 0 &
dev=$!
# The file appears earlier, with the service identity of `reeve psql` as its current context.
until grep -qsx 'current = "dev"' "$REEVE_CONFIG"; do kill -0 "$dev" && sleep 1 || exit 1; done
reeve tenant create first --region vn --channel ehr

cargo new --vcs none service
cd service
cargo add reeve-client --git "$url" --rev "$commit"
echo 'fn main() { assert!(reeve_client::Selector::domain("first.example").is_ok()); }' >src/main.rs
cargo run
