#!/usr/bin/env bash
# What the agent costs tenants' SQL: pgbench on 1, 10 and 100 tenants at once, each small, medium and large. Rounds alternate
# on one PostgreSQL: as Reeve runs it, and with the agent paused and pg_stat_statements counting nothing.
# It needs 25 GB of disk; keep the machine quiet.
#   scripts/bench-load.sh BIN_DIR    TENANTS, SCALES (ascending; 1 is 15 MB), ROUNDS and SECONDS_EACH change the plan
set -euo pipefail
cd "$(dirname "$0")/.."

PATH=${1:?the folder with reeve, reeve-registry and reeve-agent}:$PATH
read -ra counts <<<"${TENANTS:-1 10 100}"
read -ra scales <<<"${SCALES:-1 3 10}"
rounds=${ROUNDS:-4}
seconds=${SECONDS_EACH:-8}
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
SQL

reeve dev --regions vn --tenants 0 --persist "$dir/fleet" >"$dir/dev.log" 2>&1 &
fleet=$!
agent=
trap '[ -z "$agent" ] || kill -CONT $agent; kill $fleet 2>/dev/null && wait $fleet; rm -rf "$dir"' EXIT

pause() {
    kill -0 $fleet 2>/dev/null || { cat "$dir/dev.log" >&2 && exit 1; }
    sleep 1
}

# Grows every tenant from scale $1 to scale $2.
fill() {
    local url
    for url in "${urls[@]}"; do
        psql -X -q -v ON_ERROR_STOP=1 "$url" <<SQL
INSERT INTO pgbench_branches SELECT n, 0 FROM generate_series($1 + 1, $2) n;
INSERT INTO pgbench_tellers SELECT n, (n - 1) / 10 + 1, 0 FROM generate_series($1 * 10 + 1, $2 * 10) n;
INSERT INTO pgbench_accounts SELECT n, (n - 1) / 100000 + 1, 0, '' FROM generate_series($1 * 100000 + 1, $2 * 100000) n;
SQL
    done
    vacuumdb -q --all --analyze "${superuser[@]}"
    psql -X -q "${superuser[@]}" -c CHECKPOINT postgres
}

# Prints the transactions per second of the first $1 tenants together: eight clients in all, and at least one each.
measure() {
    local number pid pids=()
    for ((number = 0; number < $1; number++)); do
        pgbench -n -T "$seconds" -c $(($1 < 8 ? 8 / $1 : 1)) "${urls[number]}" >"$dir/run.$number" &
        pids+=($!)
    done
    for pid in "${pids[@]}"; do wait "$pid" || return; done
    awk '$1 == "tps" { sum += $3 } END { if (!sum) exit 1; print sum }' "$dir"/run.* || { cat "$dir"/run.* >&2 && return 1; }
    rm "$dir"/run.*
}

with_agent() {
    reeve group config set vn-1 pg_stat_statements.track=top >/dev/null 2>&1
    measure "$1" >>"$dir/with"
}

without_agent() {
    reeve group config set vn-1 pg_stat_statements.track=none >/dev/null 2>&1
    kill -STOP "$agent"
    measure "$1" >>"$dir/without"
    kill -CONT "$agent"
}

mean() { awk '{ sum += $1 } END { print sum / NR }' "$1"; }

until grep -q 'Press Ctrl-C to stop' "$dir/dev.log"; do pause; done
agent=$(pgrep -P $fleet -x reeve-agent)
superuser=(-U ctl_agent -h "$dir/fleet/vn-1/sock" -p "$(sed -n 4p "$dir/fleet/vn-1/pg/postmaster.pid")")
# Backups and WAL archiving are work that any PostgreSQL would have; `make bench-backup` times them.
for store in $(reeve backup store ls -o name); do reeve backup store rm "$store" --force >/dev/null; done
reeve schema push pgbench "$dir/schema" >/dev/null
urls=()
for ((number = 0; number < counts[-1]; number++)); do
    reeve tenant create "load-$number" --region vn --channel pgbench --quiet >/dev/null
    urls+=("$(reeve url "load-$number")")
done

filled=0
for scale in "${scales[@]}"; do
    fill "$filled" "$scale"
    filled=$scale
    for count in "${counts[@]}"; do
        rm -f "$dir/with" "$dir/without"
        # Each goes first in half of the rounds, since tables age as they are used.
        for ((round = 0; round < rounds; round++)); do
            ((round % 2)) || with_agent "$count"
            without_agent "$count"
            ((round % 2 == 0)) || with_agent "$count"
        done
        awk -v count="$count" -v scale="$scale" -v with="$(mean "$dir/with")" -v without="$(mean "$dir/without")" 'BEGIN {
            printf "== pgbench, %d tenants of scale %d: %.0f tps with the agent, %.0f without, ratio %.2f\n",
                count, scale, with, without, with / without }'
    done
done
