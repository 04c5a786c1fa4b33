#!/usr/bin/env bash
# Prints a Markdown table of the figures that got worse between two runs, or nothing.
#   scripts/testing/regressions.sh coverage BEFORE AFTER     profiles/summary.json of `make coverage`; worse by over 0.2 points
#   scripts/testing/regressions.sh benchmark BEFORE AFTER    bench/summary.json of `make bench`; worse by over 20 %
# Only numbers are taken from AFTER, which may come from a fork.
set -euo pipefail

# shellcheck disable=SC2016
case ${1:-} in
coverage)
    rows='("lines", "functions", "branches") as $name
        | [$before[0], $after[0] | .data[0].totals[$name].percent | numbers]
        | select(length == 2 and .[0] - .[1] > 0.2) | ["\($name) covered, %"] + .'
    ;;
benchmark)
    # Machines differ, so a figure that was measured beside a peer is compared by its ratio to the peer.
    rows='$before[0] | to_entries[] | .key as $name | .value as $row
        | (if $row.ratio then "ratio" else "ours" end) as $field
        | [$row, $after[0][$name] | .[$field] | numbers]
        | select(length == 2 and if $row.unit == "1/s" then .[1] < .[0] * 0.8 else .[1] > .[0] * 1.2 end)
        | ["`\($name)`, \(if $row.ratio then "ratio to its peer" else $row.unit end)"] + .'
    ;;
*) echo "usage: regressions.sh coverage|benchmark BEFORE AFTER" >&2 && exit 2 ;;
esac

table=$(jq --null-input --raw-output --slurpfile before "${2:?the earlier summary}" --slurpfile after "${3:?the later summary}" \
    "$rows"' | "| \(.[0]) | \(.[1] * 100 | round / 100) | \(.[2] * 100 | round / 100) |"')
[ -z "$table" ] || printf 'These %s results got worse:\n\n| Figure | Before | After |\n|---|---|---|\n%s\n' "$1" "$table"
