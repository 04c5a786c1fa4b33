#!/usr/bin/env bash
# What auditing costs an application: pgbench on its login, as Reeve runs PostgreSQL, with one table audited, and with
# neither pgaudit nor log_statement. Rounds alternate on one PostgreSQL, which restarts before each. Keep the machine quiet.
#   scripts/bench-audit.sh BIN_DIR [ROUNDS [SECONDS]]
set -euo pipefail
cd "$(dirname "$0")/.."

PATH=${1:?the folder with reeve, reeve-registry and reeve-agent}:$PATH
rounds=${2:-4}
seconds=${3:-8}
dir=$(mktemp -d)
# PostgreSQL may run as another user.
chmod 711 "$dir"
export REEVE_CONFIG=$dir/admin.toml

mkdir "$dir/schema"
cat >"$dir/schema/V1__pgbench.sql" <<'SQL'
CREATE TABLE pgbench_branches (bid int PRIMARY KEY, bbalance int, filler char(88));
CREATE TABLE pgbench_tellers (tid int PRIMARY KEY, bid int, tbalance int, filler char(84));
CREATE TABLE pgbench_accounts (aid int PRIMARY KEY, bid int, abalance int, filler char(84));
CREATE TABLE pgbench_history (tid int, bid int, aid int, delta int, mtime timestamp, filler char(22));
INSERT INTO pgbench_branches SELECT n, 0 FROM generate_series(1, 4) n;
INSERT INTO pgbench_tellers SELECT n, (n - 1) / 10 + 1, 0 FROM generate_series(1, 40) n;
INSERT INTO pgbench_accounts SELECT n, (n - 1) / 100000 + 1, 0, '' FROM generate_series(1, 400000) n;
SQL

reeve dev --nodes 1 --regions vn --tenants 0 --persist "$dir/fleet" >"$dir/dev.log" 2>&1 &
fleet=$!
trap 'kill $fleet 2>/dev/null && wait $fleet; rm -rf "$dir"' EXIT
until grep -q 'Press Ctrl-C to stop' "$dir/dev.log"; do
    kill -0 $fleet 2>/dev/null || { cat "$dir/dev.log" >&2 && exit 1; }
    sleep 1
done
superuser=(-U ctl_agent -h "$dir/fleet/vn-1/sock" -p "$(sed -n 4p "$dir/fleet/vn-1/pg/postmaster.pid")")
reeve backup policy --every off >/dev/null
reeve schema push pgbench "$dir/schema" >/dev/null
reeve tenant create load --region vn --channel pgbench --quiet >/dev/null
reeve schema push audited "$dir/schema" --audit-tables pgbench_history >/dev/null
reeve tenant create audited --region vn --channel audited --quiet >/dev/null

sql() { psql -XAtq -v ON_ERROR_STOP=1 "${superuser[@]}" -c "$1" postgres; }

# Appends the transactions per second to the file $1, "on", "table" or "off".
measure() {
    local url
    url=$(reeve url "$([ "$1" = table ] && echo audited || echo load)")
    sql 'ALTER SYSTEM RESET ALL'
    if [ "$1" = off ]; then
        sql "ALTER SYSTEM SET shared_preload_libraries = 'pg_stat_statements'"
        sql "ALTER SYSTEM SET log_statement = 'none'"
    fi
    reeve group restart vn-1 >/dev/null 2>"$dir/error" || { cat "$dir/error" >&2 && exit 1; }
    vacuumdb -q --all --analyze "${superuser[@]}"
    sql CHECKPOINT
    pgbench -n -T "$seconds" -c 4 "$url" | awk '$1 == "tps" { print $3; found = 1 } END { exit !found }' >>"$dir/$1"
    echo "auditing $1, with $(sql 'SHOW shared_preload_libraries'): $(tail -n 1 "$dir/$1") tps"
}

# The order is reversed in half of the rounds, since tables age as they are used.
for ((round = 0; round < rounds; round++)); do
    if ((round % 2)); then order=(off table on); else order=(on table off); fi
    for state in "${order[@]}"; do measure "$state"; done
done
paste "$dir/on" "$dir/off" "$dir/table" | awk '{ on += $1; off += $2; table += $3 } END {
    printf "== pgbench: %.0f tps with one table audited, ratio %.3f\n", table / NR, table / on
    printf "== pgbench: %.0f tps with auditing, %.0f without, ratio %.3f\n", on / NR, off / NR, on / off }'
