#!/usr/bin/env bash
# Stands in for initdb in the quick tier, which creates hundreds of servers. It runs the real initdb once for each set of
# options, and copies the result.
#   scripts/testing/cached-initdb.sh --install BIN DIR   fills DIR/bin with links to the programs in BIN, and this script as initdb
set -euo pipefail

if [ "${1-}" = --install ]; then
    bin=$2 root=$3
    install -d -m 755 "$root" "$root/bin" "$root/templates"
    [ "$EUID" != 0 ] || chown postgres: "$root/templates"
    ln -s "$bin" "$root/real"
    ln -s "${bin%/*}/lib" "$root/lib"
    ln -s "$bin"/* "$root/bin/"
    rm "$root/bin/initdb"
    exec install -m 755 "$0" "$root/bin/initdb"
fi

root=$(readlink -f "$0")
root=${root%/bin/initdb}
arguments=("$@")
options=()
data=${PGDATA-}
while [ $# -gt 0 ]; do
    case $1 in
    -D | --pgdata) data=$2 && shift ;;
    --pgdata=*) data=${1#*=} ;;
    *) options+=("$1") ;;
    esac
    shift
done
# The real one refuses a folder that is in use, and handles options that name other files.
if [[ -z $data || ${options[*]} = */* || ! -O $root/templates || -n $(ls -A "$data" 2>/dev/null) ]]; then
    exec "$root/real/initdb" "${arguments[@]}"
fi

key=$(cksum <<<"${options[*]} ${TZ-} $(locale 2>&1)")
template=$root/templates/${key%% *}
if [ ! -d "$template" ]; then
    draft=$(mktemp -d "$template.XXXXXX")
    "$root/real/initdb" "${options[@]}" -D "$draft"
    # Another test may have been faster.
    mv -T "$draft" "$template" 2>/dev/null || rm -r "$draft"
fi
mkdir -p "$data"
cp -a "$template/." "$data"
# Reeve tells servers apart by the system identifier, with which pg_control begins. pg_resetwal then writes the file's
# checksum, and a WAL segment with the new identifier.
dd if=/dev/urandom of="$data/global/pg_control" bs=4 count=1 conv=notrunc status=none
exec "$root/real/pg_resetwal" --force "$data"
