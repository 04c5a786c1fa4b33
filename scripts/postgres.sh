#!/usr/bin/env bash
# Prints the bin folder of PostgreSQL 18: the system's, or else conda-forge's, which micromamba installs on first use.
# Exit 3: neither is available.
set -euo pipefail

major=18
cache=$HOME/.cache/reeve
# Under root the server runs as another user, who cannot read root's home.
[ "$(id -u)" != 0 ] || cache=/opt/reeve
prefix=$cache/postgres-$major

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

# A conda environment cannot be moved into place, so a marker file tells a finished installation from an interrupted one.
if [ ! -e "$prefix/.installed" ]; then
    command -v micromamba >/dev/null || unavailable "micromamba is missing"
    echo "postgres: installing PostgreSQL $major from conda-forge in $prefix" >&2
    rm -rf "$prefix"
    umask 022
    mkdir -p "$cache"
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "postgresql=$major" >&2 ||
        unavailable "micromamba could not install it"
    touch "$prefix/.installed"
fi
is_complete "$prefix/bin" || { echo "postgres: $prefix is damaged; remove it and run this again" >&2 && exit 1; }
echo "$prefix/bin"
