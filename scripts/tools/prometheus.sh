#!/usr/bin/env bash
# Prints the path of `prometheus` or `promtool`, whichever is named. Exit 3: it could not be had here.
# A machine without it gets the two programs out of Debian's packages, kept in $HOME/.cache/reeve/bin: to install the
# package `prometheus` would start a server, now and with each boot.
set -euo pipefail

program=${1:?usage: prometheus.sh prometheus|promtool}
kept=$HOME/.cache/reeve/bin/$program

fetch() {
    local draft status=0
    command -v apt-get >/dev/null && command -v dpkg-deb >/dev/null || return 1
    mkdir -p "${kept%/*}"
    draft=$(mktemp -d)
    (
        # In a container the lists may be empty; only root can fetch them.
        cd "$draft" && chmod 755 . &&
            { apt-get -qq download prometheus || { apt-get -qq update && apt-get -qq download prometheus; }; } >log 2>&1 &&
            dpkg-deb --fsys-tarfile prometheus_*.deb | tar -x ./usr/bin/prometheus ./usr/bin/promtool &&
            mv usr/bin/prometheus usr/bin/promtool "${kept%/*}"
    ) || { status=1 && tail -n 5 "$draft/log" >&2; }
    rm -rf "$draft"
    return "$status"
}

path=$(command -v "$program" || echo "$kept")
if ! { [ -x "$path" ] || fetch; } || ! "$path" --version >/dev/null 2>&1; then
    echo "prometheus: $program is missing and could not be taken from Debian's package; put it on PATH" >&2
    exit 3
fi
echo "$path"
