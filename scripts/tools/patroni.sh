#!/usr/bin/env bash
# Installs Patroni from PyPI if it is missing, and prints the folder with its programs.
set -euo pipefail

version=4.1.5
cache=$HOME/.cache/reeve
python=python3
# Under root Patroni runs as another user, who cannot read root's home, nor a Python that is installed there.
if [ "$(id -u)" = 0 ]; then
    cache=/opt/reeve
    python=/usr/bin/python3
fi
venv=$cache/patroni-$version
if [ ! -e "$venv/installed" ]; then
    "$python" -m venv "$venv" >&2 || {
        echo "patroni: $python cannot make a virtual environment; on Debian: apt-get install python3-venv" >&2
        exit 1
    }
    "$venv/bin/pip" install --quiet "patroni[etcd3,raft]==$version" psycopg2-binary==2.9.13 >&2
    touch "$venv/installed"
fi
echo "$venv/bin"
