#!/usr/bin/env bash
# Builds, checks and runs the Python package. The tests use the built wheel, installed outside the checkout.
#   scripts/clients/python.sh install        the locked libraries and the wheel; both are kept until they change
#   scripts/clients/python.sh wheel DIR      copies the wheel there, and prints its path
#   scripts/clients/python.sh check          mypy
#   scripts/clients/python.sh test [NAME…]   unittest; test_fleet needs `reeve` on PATH
#   scripts/clients/python.sh driver         the contract's driver
#   scripts/clients/python.sh run ARGS…      Python with the package
# DJANGO=6.1.4 selects that version in place of the locked one, on Python 3.13. Exit 3: that Python is not available.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
package=$root/clients/python
cache=$HOME/.cache/reeve/python
export PYTHONDONTWRITEBYTECODE=1 PIP_DISABLE_PIP_VERSION_CHECK=1

interpreter=python3
[ -z "${DJANGO:-}" ] || interpreter=$("$root/scripts/tools/tool.sh" python3.13)
django=${DJANGO:+$cache/django-$DJANGO}

digest() { sha256sum | cut -c 1-16; }
libraries=$cache/libraries-$({ "$interpreter" --version && cat "$package/requirements-dev.txt"; } | digest)
sources=$(cd "$root" && find clients/python/{src,pyproject.toml,hatch_build.py} proto/reeve -type f -print0 | sort -z | xargs -0 sha256sum | digest)
built=$cache/package-$sources
python=$libraries/bin/python

install() {
    flock 9
    if [ ! -e "$libraries/complete" ]; then
        echo "python: installing the package's libraries, once"
        "$interpreter" -m venv --clear "$libraries"
        "$python" -m pip install --quiet --no-deps --only-binary :all: --requirement "$package/requirements-dev.txt"
        touch "$libraries/complete"
    fi
    if [ -n "$django" ] && [ ! -e "$django/complete" ]; then
        rm -rf "$django"
        "$python" -m pip install --quiet --no-deps --root-user-action ignore --target "$django" "django==$DJANGO"
        touch "$django/complete"
    fi
    if [ ! -e "$built/complete" ]; then
        rm -rf "$built"
        "$python" -m pip wheel --quiet --no-deps --no-build-isolation --wheel-dir "$built" "$package"
        "$python" -m pip install --quiet --no-deps --root-user-action ignore --target "$built/installed" "$built"/*.whl
        touch "$built/complete"
    fi
}
mkdir -p "$cache"
install >&2 9>"$cache/lock"
export PYTHONPATH=$built/installed${django:+:$django}

command=${1:-install}
[ $# = 0 ] || shift
case $command in
install) ;;
wheel)
    for wheel in "$built"/*.whl; do cp "$wheel" "${1:?wheel needs a folder}/" && echo "$1/${wheel##*/}"; done
    ;;
check)
    cd "$package"
    MYPYPATH=src PYTHONPATH='' "$python" -m mypy --cache-dir="$cache/mypy" src/reeve hatch_build.py examples/hospital
    ;;
test)
    cd "$package/tests"
    exec "$python" -m unittest "$@"
    ;;
driver) exec "$python" "$package/tests/driver.py" ;;
run) exec "$python" "$@" ;;
*) echo "python: unknown command $command; use install, wheel, check, test, driver or run" >&2 && exit 2 ;;
esac
