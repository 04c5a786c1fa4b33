#!/usr/bin/env python3
"""Runs one shard of cargo-mutants, and fails if a mutant survives that tests/accepted-mutants.txt does not list.

It changes the source files in place while it runs. Exit 1: a new survivor. Exit 2: the run did not complete.
"""

import argparse
import json
import re
import subprocess
import sys
from collections import Counter
from dataclasses import asdict, dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ACCEPTED = "tests/accepted-mutants.txt"
# `crates/domain/src/machine/apply.rs:12:5: replace + with - in apply`
MUTANT = re.compile(r"(?P<file>[^:]+):\d+:\d+: (?P<change>.+)")
# cargo-mutants exits with 2 if mutants survived. It exits with 3 if some timed out, whether or not others survived.
COMPLETED = (0, 2, 3)


@dataclass(frozen=True)
class Target:
    folder: str
    options: tuple[str, ...]
    test_filters: tuple[str, ...] = ()


TARGETS = {
    "domain": Target("crates/domain/", ("--package=reeve-domain",)),
    "types": Target("crates/types/", ("--package=reeve-types", "--test-package=reeve-types,reeve-domain")),
    # The registry's other tests would multiply the time of each mutant.
    "policy": Target(
        "crates/registry/src/policy/",
        ("--package=reeve-registry", "--file=crates/registry/src/policy/**/*.rs", "--test-tool=nextest"),
        ("policy::", "api::"),
    ),
    # Most of this crate is behind features, and a mutant in code that is not compiled always survives.
    "storage": Target("crates/storage/", ("--package=reeve-storage", "--all-features")),
}


class IncompleteRunError(Exception):
    """The run says nothing about survivors."""


@dataclass(frozen=True)
class Report:
    """One shard's result. post_results.py reads it from report.json."""

    target: str
    shard: str
    caught: int
    timed_out: int
    survived: int
    new: list[str]
    # Accepted survivors that a test now catches, or whose code is gone.
    obsolete: list[str]


def stable_names(mutants: list[str]) -> dict[str, str]:
    """Names each mutant without its line and column. Equal changes in one function are numbered in source order."""
    seen: Counter[str] = Counter()
    names = {}
    for mutant in mutants:
        parts = MUTANT.fullmatch(mutant)
        if not parts:
            raise IncompleteRunError(f"cargo-mutants listed {mutant!r}, which is not FILE:LINE:COLUMN: CHANGE")
        name = f"{parts['file']}: {parts['change']}"
        seen[name] += 1
        names[mutant] = name if seen[name] == 1 else f"{name} (#{seen[name]})"
    return names


def read_lines(path: Path) -> list[str]:
    lines = (line.strip() for line in path.read_text(encoding="utf-8").splitlines())
    return [line for line in lines if line and not line.startswith("#")]


def run_shard(program: str, root: Path, target_name: str, shard: str) -> Report:
    target = TARGETS[target_name]
    accepted = {name for name in read_lines(root / ACCEPTED) if name.startswith(target.folder)}
    command = [program, "mutants", "--colors=never", *target.options]
    # The list covers all shards, so that a mutant's name does not depend on where a shard begins.
    names = stable_names(subprocess.check_output([*command, "--list"], cwd=root, encoding="utf-8").splitlines())
    if not names:
        raise IncompleteRunError(f"cargo-mutants found nothing to mutate in {target.folder}")

    # Its own annotations would mark the accepted survivors too.
    command += ["--in-place", "--annotations=none", f"--output={root}", f"--shard={shard}"]
    command += [f"--cargo-test-arg={text}" for text in target.test_filters]
    status = subprocess.run(command, cwd=root, check=False).returncode
    if status not in COMPLETED:
        cause = ": the tests fail without any mutation" if status == 4 else ""
        raise IncompleteRunError(f"cargo-mutants exited with {status}{cause}")

    out = root / "mutants.out"
    caught, missed, timeout, unviable = (
        [names.get(mutant, mutant) for mutant in read_lines(out / f"{outcome}.txt")]
        for outcome in ("caught", "missed", "timeout", "unviable")
    )
    planned = len(json.loads((out / "mutants.json").read_text(encoding="utf-8")))
    tested = len(caught + missed + timeout + unviable)
    if tested != planned:
        raise IncompleteRunError(f"only {tested} of {planned} mutants have a result")
    # A full disk or a broken compiler makes every mutant unviable, and cargo-mutants then exits with 0.
    if len(unviable) == planned and planned >= 20:
        raise IncompleteRunError(f"none of the {planned} mutants could be built")
    return Report(
        target=target_name,
        shard=shard,
        caught=len(caught),
        timed_out=len(timeout),
        survived=len(missed),
        new=sorted(set(missed) - accepted),
        obsolete=sorted((accepted & set(caught)) | (accepted - set(names.values()))),
    )


def markdown(report: Report) -> str:
    text = (
        f"{report.target} {report.shard}: {report.caught} caught, {report.timed_out} timed out, "
        f"{report.survived} survived, {len(report.new)} of them new.\n"
    )
    for advice, names in (
        (f"New survivors. Add a test for each, or add its line to {ACCEPTED} with the reason:", report.new),
        (f"These lines of {ACCEPTED} are no longer needed:", report.obsolete),
    ):
        if names:
            text += f"\n{advice}\n\n" + "".join(f"    {name}\n" for name in names)
    return text


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target", choices=TARGETS)
    parser.add_argument("shard", nargs="?", default="0/1", help="K/N, where K counts from 0 (default: all mutants)")
    parser.add_argument("--program", help="cargo-mutants (default: the one that scripts/tools/tool.sh installs)")
    parser.add_argument("--root", type=Path, default=ROOT, help="the workspace (default: this one)")
    args = parser.parse_args()
    root = args.root.resolve()
    try:
        install = [str(ROOT / "scripts/tools/tool.sh"), "cargo-mutants"]
        program = args.program or subprocess.check_output(install, encoding="utf-8").strip()
        report = run_shard(program, root, args.target, args.shard)
    except (IncompleteRunError, OSError, ValueError, subprocess.CalledProcessError) as error:
        print(f"mutants: {error}", file=sys.stderr)
        return 2
    out = root / "mutants.out"
    (out / "report.json").write_text(json.dumps(asdict(report), indent=2), encoding="utf-8")
    (out / "report.md").write_text(markdown(report), encoding="utf-8")
    (out / "new.txt").write_text("".join(f"{name}\n" for name in report.new), encoding="utf-8")
    print(markdown(report), end="")
    return 1 if report.new else 0


if __name__ == "__main__":
    sys.exit(main())
