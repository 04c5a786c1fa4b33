#!/usr/bin/env bash
# Prints the bin folder of PostgreSQL 18: the system's, or else conda-forge's, which micromamba installs on first use.
# Exit 3: neither is available.
set -euo pipefail

major=18

is_complete() {
    [ -x "$1/initdb" ] && [ -x "$1/pg_basebackup" ] && [ -x "$1/pg_dump" ] &&
        [[ $("$1/postgres" --version 2>/dev/null) == *"(PostgreSQL) $major"* ]]
}

unavailable() {
    echo "postgres: PostgreSQL $major is not installed, and $1." >&2
    echo "postgres: install the package postgresql-$major, or put micromamba on PATH to get it from conda-forge." >&2
    exit 3
}

on_path=$(command -v postgres || true)
for bin in "/usr/lib/postgresql/$major/bin" "/usr/pgsql-$major/bin" "${on_path%/*}"; do
    if is_complete "$bin"; then
        echo "$bin"
        exit 0
    fi
done

bin=$("$(dirname "$0")/conda_package.sh" "postgres-$major" "postgresql=$major") || unavailable "micromamba is missing or failed"
is_complete "$bin" || { echo "postgres: ${bin%/bin} is damaged; remove it and run this again" >&2 && exit 1; }
echo "$bin"
