#!/usr/bin/env bash
# Entrypoint of a database container. It restarts a crashed agent itself, because the container's end would kill PostgreSQL.
set -euo pipefail
# shellcheck source=deploy/container/common.sh
source "$(dirname "$0")/common.sh"

config=$state/agent.toml
certificate=$state/agent/identity/agent.crt
agent=

stop() {
    if [ -n "$agent" ] && kill -TERM "$agent" 2>/dev/null; then wait "$agent" || true; fi
    [ ! -e "$config" ] || reeve-agent --config "$config" stop-postgres
    exit 0
}
trap stop TERM

# No PostgreSQL runs in a new container, but another process may have the id that these files name.
rm -f "$state/postgres/postmaster.pid" "$state"/run/.s.PGSQL.*.lock

while true; do
    # shellcheck disable=SC2119
    is_valid "$certificate" || join_cluster
    began=$SECONDS
    reeve-agent --config "$config" &
    agent=$!
    while kill -0 "$agent" 2>/dev/null; do
        sleep 60 &
        timer=$!
        wait -n "$agent" "$timer" || true
        # A certificate that expired during a long outage of the registry is replaced by joining again.
        kill "$timer" 2>/dev/null || is_valid "$certificate" || kill -USR1 "$agent" || true
    done
    agent=
    log "the agent has exited; starting it again"
    [ $((SECONDS - began)) -ge 5 ] || pause 1
done
