#!/usr/bin/env bash
# Lints proto/ with buf's STANDARD rules. Exit 3: the tool could not be had here.
# What breaks callers is found by proto/tests/integration/wire_compatibility.rs.
set -euo pipefail
cd "$(dirname "$0")/../.."

buf=scripts/lint/buf/node_modules/@bufbuild/buf-linux-$(uname -m | sed s/x86_64/x64/)/bin/buf
wanted=$(sed -n 's/.*"@bufbuild\/buf-linux-x64": "\(.*\)".*/\1/p' scripts/lint/buf/package.json)
[ "$($buf --version 2>/dev/null)" = "$wanted" ] || npm ci --prefix scripts/lint/buf --ignore-scripts --no-audit --no-fund --loglevel=error || exit 3
[ -x "$buf" ] || { echo "buf: npm has no build of buf for this machine" >&2 && exit 3; }
$buf lint
