#!/usr/bin/env bash
# Prints the bin folder of a conda-forge environment that a test needs, and installs it on first use.
#   scripts/tools/conda_package.sh NAME PACKAGE...
# Exit 3: it cannot be installed here.
set -euo pipefail

cache=$HOME/.cache/reeve
# Under root, PostgreSQL runs as another user, who cannot read root's home.
[ "$(id -u)" != 0 ] || cache=/opt/reeve
prefix=$cache/${1:?usage: conda_package.sh NAME PACKAGE...}
shift

# An environment cannot be moved into place, so a marker file tells a finished installation from an interrupted one.
if [ ! -e "$prefix/.installed" ]; then
    command -v micromamba >/dev/null || exit 3
    echo "installing $* from conda-forge in $prefix" >&2
    rm -rf "$prefix"
    umask 022
    mkdir -p "$cache"
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$@" >&2 || exit 3
    touch "$prefix/.installed"
fi
echo "$prefix/bin"
