#!/usr/bin/env bash
# Times the search of one tenant's day while another tenant's records grow tenfold, on one `reeve dev`.
#   scripts/bench-audit-search.sh BIN_DIR [RECORDS]    `make bench-audit-search` builds the programs
set -euo pipefail
cd "$(dirname "$0")/.."

PATH=${1:?the folder with reeve, reeve-registry and reeve-agent}:$PATH
records=${2:-100000}
dir=$(mktemp -d)
# PostgreSQL may run as another user.
chmod 711 "$dir"
export REEVE_CONFIG=$dir/admin.toml

reeve dev --regions vn --tenants 2 --examples deploy/examples --persist "$dir/fleet" >"$dir/dev.log" 2>&1 &
fleet=$!
trap 'kill $fleet 2>/dev/null && wait $fleet; rm -rf "$dir"' EXIT
until grep -q 'reeve psql' "$dir/dev.log"; do
    kill -0 $fleet 2>/dev/null || { cat "$dir/dev.log" >&2 && exit 1; }
    sleep 1
done
read -ra psql < <(grep -m1 'psql -h' "$dir/dev.log")
mapfile -t tenants < <(reeve tenant ls --columns id --no-headers)

# Runs so many statements as a superuser, each of which is a record, and waits until the last is in the store.
record() {
    local tenant=$1 count=$2 last=last_$2 deadline=$((SECONDS + 900))
    { echo "\\c $tenant" && seq -f 'SELECT %.0f;' "$count" && echo "CREATE TEMP TABLE $last ();"; } |
        (cd / && "${psql[@]}" -Xq -v ON_ERROR_STOP=1 >/dev/null)
    until [[ $(reeve audit search --tenant "$tenant" --log postgres --limit 20 -o jsonl) =~ ${last}[^$'\n']*\"waiting\":false ]]; do
        ((SECONDS < deadline)) || { echo "the records did not arrive" >&2 && exit 1; }
        sleep 1
    done
}

# Prints the median of 21 searches in milliseconds, and how many records they found.
measure() {
    local start found
    for _ in $(seq 21); do
        start=$(date +%s%N)
        found=$(reeve audit search --tenant "${tenants[0]}" --since 1d --limit 0 -o jsonl | wc -l)
        echo "$((($(date +%s%N) - start) / 1000000)) $found"
    done | sort -n | sed -n 11p
}

record "${tenants[0]}" 1000
record "${tenants[1]}" $((records - 1000))
read -r small found < <(measure)
echo "among $records records: $small ms for $found"
record "${tenants[1]}" $((records * 9))
read -r large found < <(measure)
echo "among $((records * 10)) records: $large ms for $found"
awk "BEGIN { printf \"ten times the records: %.2f x\n\", $large / $small }"
