#!/usr/bin/env bash
# cargo deny: what is linked, under which licence, from where. The tool comes from conda-forge, or is built once.
# Exit 3: the tool could not be had here. Advisories need their database on github.com, and are not checked without it.
set -euo pipefail
cd "$(dirname "$0")/../.."

deny=$(scripts/tools/tool.sh cargo-deny)
"$deny" --locked check bans licenses sources
if "$deny" fetch db >/dev/null 2>&1; then
    "$deny" --locked check --disable-fetch advisories
else
    echo "deny: advisories not checked: their database cannot be fetched"
fi
