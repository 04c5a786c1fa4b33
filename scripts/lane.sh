#!/usr/bin/env bash
# cargo's runner for tests, when several `cargo test` go through the same programs at once: most of a test's time is spent
# waiting for processes. Each program is run by the lane that comes to it first, and passed over by the others.
#   scripts/lane.sh FOLDER PROGRAM [ARGUMENTS]    the folder is empty when the lanes begin
set -euo pipefail
taken=$1
shift
name=${1##*/}

case $1 in
*/deps/*) ;;
# The examples of the documentation all have one name; only one lane comes to them.
*) exec "$@" ;;
esac
# Where no mark can be made, it is run twice rather than never.
mkdir "$taken/$name" 2>/dev/null || [ ! -d "$taken/$name" ] || exit 0

case $name in
# Two are meant to take all that a machine has. The third has temporary files of its own, and sees nobody's locks on ports.
flood-* | many_watchers-* | two_commands-*) company=--exclusive ;;
*) company=--shared ;;
esac
exec flock --close $company "$taken" "$@"
