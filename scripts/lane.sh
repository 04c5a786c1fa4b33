#!/usr/bin/env bash
# cargo's runner for tests, when several `cargo test` go through the same programs at once: most of a test's time is spent
# waiting for processes. Each program is run by the lane that comes to it first, and passed over by the others.
#   scripts/lane.sh FOLDER PROGRAM [ARGUMENTS]    when the lanes begin, the folder names the tests that none of them runs
set -euo pipefail
taken=$1
shift
name=${1##*/}

case $1 in
*/deps/*) ;;
# The examples of the documentation all have one name; only one lane comes to them.
*) exec "$@" ;;
esac
[ ! -e "$taken/${name%-*}" ] || exit 0
# Where no mark can be made, it is run twice rather than never.
mkdir "$taken/$name" 2>/dev/null || [ ! -d "$taken/$name" ] || exit 0
exec "$@"
