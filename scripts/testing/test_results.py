#!/usr/bin/env python3
"""Reads nextest's JUnit reports for scripts/test.sh.

A list of failures has one test a line: its binary, a tab and its name.
"""

import argparse
import re
import xml.etree.ElementTree as ET
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

SLOWEST = 10


@dataclass(frozen=True)
class Result:
    test: str
    seconds: float
    has_failed: bool


def read(report: Path) -> list[Result]:
    return [
        Result(
            test=f"{case.attrib['classname']}\t{case.attrib['name']}",
            seconds=float(case.get("time", "0")),
            has_failed=any(child.tag in ("failure", "error") for child in case),
        )
        for case in ET.parse(report).iter("testcase")
        if case.find("skipped") is None
    ]


def listed(failures: Path) -> set[str]:
    return set(failures.read_text().splitlines()) if failures.exists() else set()


def record(results: list[Result], failures: Path) -> None:
    """Adds the tests that failed, and removes those that passed. A test that did not run stays."""
    tests = listed(failures) - {result.test for result in results}
    tests |= {result.test for result in results if result.has_failed}
    if tests:
        failures.write_text("".join(f"{test}\n" for test in sorted(tests)))
    else:
        failures.unlink(missing_ok=True)


def filterset(tests: Iterable[str]) -> str:
    def literal(text: str) -> str:
        return re.sub(r"[\\),/]", r"\\\g<0>", text)

    pairs = (test.split("\t") for test in sorted(tests))
    terms = [f"(binary_id(={literal(binary)}) & test(={literal(name)}))" for binary, name in pairs]
    return " | ".join(terms) or "none()"


def slowest(results: list[Result]) -> list[str]:
    ordered = sorted(results, key=lambda result: -result.seconds)
    return [f"{result.seconds:6.0f} s  {' '.join(result.test.split())}" for result in ordered[:SLOWEST]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    recorder = commands.add_parser("record", help="update a list of failures from a report")
    recorder.add_argument("report", type=Path)
    recorder.add_argument("failures", type=Path)
    commands.add_parser("filterset", help="print a list of failures as a filterset").add_argument("failures", type=Path)
    commands.add_parser("slowest", help="print the slowest tests").add_argument("reports", type=Path, nargs="*")
    args = parser.parse_args()
    if args.command == "record":
        record(read(args.report), args.failures)
    elif args.command == "filterset":
        print(filterset(listed(args.failures)))
    else:
        for line in slowest([result for report in args.reports for result in read(report)]):
            print(line)


if __name__ == "__main__":
    main()
