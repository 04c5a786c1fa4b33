#!/usr/bin/env bash
# Builds the manual into a static site with Sphinx. A broken link or anchor, or a page that no list names, fails the build.
#   scripts/docs/site.sh [SOURCE OUTPUT]   by default this checkout, and site/ in the build folder
#   scripts/docs/site.sh --python          prints the path of the Python that has Sphinx
# Exit 3: Sphinx could not be installed.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
requirements=$root/scripts/docs/site/requirements.txt
venv=$HOME/.cache/reeve/site-$({ python3 --version && cat "$requirements"; } | sha256sum | cut -c 1-16)
export PYTHONDONTWRITEBYTECODE=1 PIP_DISABLE_PIP_VERSION_CHECK=1

install() {
    flock 9
    [ ! -e "$venv/complete" ] || return 0
    echo "site: installing Sphinx, once"
    python3 -m venv --clear "$venv" &&
        "$venv/bin/pip" install --quiet --no-deps --only-binary :all: --requirement "$requirements" &&
        touch "$venv/complete"
}
mkdir -p "${venv%/*}"
install >&2 9>"$venv.lock" || {
    echo "site: could not install $requirements; it needs Python 3.11 or later with venv (Debian: python3-venv)" >&2
    exit 3
}

case $#:${1-} in
1:--python) echo "$venv/bin/python" && exit 0 ;;
0:) source=$root output=${CARGO_TARGET_DIR:-$HOME/.cache/reeve/target}/site ;;
2:*) source=$1 output=$2 ;;
*) echo "usage: site.sh [SOURCE OUTPUT | --python]" >&2 && exit 2 ;;
esac
if [ -e "$output" ] && [ ! -e "$output/searchindex.js" ] && [ -n "$(ls -A "$output")" ]; then
    echo "site: $output is neither empty nor a site; name another folder" >&2
    exit 2
fi

# Always from scratch: an incremental build keeps deleted pages, and does not check links into changed ones.
draft=$(mktemp -d)
trap 'rm -rf "$draft"' EXIT
"$venv/bin/python" -m sphinx --quiet --fail-on-warning --jobs auto --conf-dir "$root/scripts/docs/site" \
    --doctree-dir "$draft/doctrees" "$source" "$draft/site"
cp "$draft/site/README.html" "$draft/site/index.html"
rm -rf "$output"
mkdir -p "$(dirname "$output")"
mv -T "$draft/site" "$output"
echo "site: $output/index.html"
