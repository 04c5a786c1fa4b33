#!/usr/bin/env bash
# What tenants' databases cost on one real PostgreSQL of `reeve dev`: coming in as a service, onboarding, and a round of the
# isolation audit with 250 and 1 000 of them; the agent's CPU while those are idle.
# It needs 12 GB of disk; keep the machine quiet.
#   scripts/bench/bench-databases.sh BIN_DIR    `make bench-databases` builds the programs, and names their folder
set -euo pipefail
cd "$(dirname "$0")/../.."

PATH=${1:?the folder with reeve, reeve-registry and reeve-agent}:$PATH
dir=$(mktemp -d)
# PostgreSQL may run as another user.
chmod 711 "$dir"
export REEVE_CONFIG=$dir/admin.toml

reeve dev --regions vn --tenants 10 --examples deploy/examples --persist "$dir/fleet" >"$dir/dev.log" 2>&1 &
fleet=$!
trap 'kill $fleet 2>/dev/null && wait $fleet; rm -rf "$dir"' EXIT

pause() {
    kill -0 $fleet 2>/dev/null || { cat "$dir/dev.log" >&2 && exit 1; }
    sleep 1
}

metric() {
    local address
    address=$(sed -n '/^\[http\]/,/^$/s/^listen = "\(.*\)"/\1/p' "$dir/fleet/vn-1/agent.toml")
    { printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3 && awk -v name="reeve_$1" '$1 == name { print $2 }' <&3; } 3<>"/dev/tcp/${address/://}"
}

next_round() {
    local last
    last=$(metric isolation_audit_last_timestamp_seconds)
    while [ "$(metric isolation_audit_last_timestamp_seconds)" = "$last" ]; do pause; done
}

# Of all cores, in hundredths of a second.
busy() { awk '$1 == "cpu" { print $2 + $3 + $4 + $7 + $8 }' /proc/stat; }

# The round that is told of has begun when all else was over.
audit() {
    next_round
    local began=$SECONDS before
    before=$(busy)
    next_round
    LC_ALL=C printf '== a round of the audit, %d tenants: %.2f s, %d databases looked into, %d findings; the machine used %d %% of a core\n' \
        "$1" "$(metric isolation_audit_duration_seconds)" "$(metric isolation_audit_databases)" \
        "$(metric isolation_audit_findings)" $((($(busy) - before) / (SECONDS - began)))
}

# In ticks, over a minute. The agent's queries run in PostgreSQL, and count in the machine's figure.
idle_agent() {
    local agent before
    agent=$(pgrep -P $fleet -x reeve-agent)
    before=$(awk '{ print $14 + $15 }' "/proc/$agent/stat")
    sleep 60
    awk -v tenants="$1" -v before="$before" -v per_s="$(getconf CLK_TCK)" '{
        printf "== %d idle tenants: the agent used %.1f %% of a core\n", tenants, ($14 + $15 - before) / per_s / 60 * 100 }' "/proc/$agent/stat"
}

onboard() {
    echo "== $1 more tenants, $2 at once"
    reeve bench onboard --region vn --channel ehr --tenants "$1" --at-once "$2" --keep
}

connect() {
    local nodes tenants
    nodes=$(awk '$1 == "gRPC" { print $2 "," $3 "," $4 }' "$dir/dev.log")
    mapfile -t tenants < <(reeve tenant ls -o name)
    reeve cluster join-token --role service --name bench --out "$dir/token" >/dev/null
    local -x REEVE_CONFIG=$dir/service.toml
    reeve cluster enroll --token-file "$dir/token" --nodes "$nodes" --name bench >/dev/null
    echo "== a service comes in"
    reeve bench connect "${tenants[@]}"
}

until grep -q 'Press Ctrl-C to stop' "$dir/dev.log"; do pause; done
echo "Commit $(git describe --always --dirty), $(nproc) cores, PostgreSQL $(cat "$dir"/fleet/vn-1/*/PG_VERSION) with fsync, TLS everywhere"
# The new tenants' backups and WAL archive would compete for the cores.
for store in $(reeve backup store ls -o name); do reeve backup store rm "$store" --force >/dev/null; done
connect
onboard 220 8
onboard 40 1
audit 270
onboard 710 8
onboard 40 1
audit 1020
idle_agent 1020
