#!/usr/bin/env python3
"""Runs a command, and prints the CPU seconds that the Rust compiler spent on each crate.

    CARGO_TARGET_DIR=$(mktemp -d) scripts/bench/build_times.py make build

An empty build folder measures a cold build. The script is also the compiler's wrapper, which causes no rebuild.
"""

import os
import resource
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

LOG = "REEVE_BUILD_TIMES"
# Cheaper crates share one line.
MIN_SECONDS = 10


def run(command: list[str]) -> tuple[int, resource.struct_rusage]:
    """Returns the command's exit code, and what it and the processes that it waited for have used."""
    _, status, usage = os.wait4(os.posix_spawnp(command[0], command, os.environ), 0)
    return os.waitstatus_to_exitcode(status), usage


def unit_name(arguments: list[str]) -> str:
    """Names the package, and the target if it is not the package's library."""
    package = os.environ.get("CARGO_PKG_NAME", "rustc")
    crate = os.environ.get("CARGO_CRATE_NAME", "")
    if "--test" in arguments:
        return f"{package} (unit tests)" if crate.startswith("reeve") else f"{package} (test {crate})"
    if crate.startswith("build_script"):
        return f"{package} (build script)"
    if "CARGO_BIN_NAME" in os.environ:
        return f"{package} (program {os.environ['CARGO_BIN_NAME']})"
    return package


def wrap(compiler: list[str], log: str) -> int:
    code, usage = run(compiler)
    with open(log, "a", encoding="utf-8") as file:
        file.write(f"{unit_name(compiler)}\t{usage.ru_utime + usage.ru_stime}\t{usage.ru_maxrss}\n")
    return code


def report(log: str, total: float, elapsed: float) -> None:
    seconds: dict[str, float] = defaultdict(float)
    peak_kib: dict[str, int] = defaultdict(int)
    for line in log.splitlines():
        unit, used, memory = line.split("\t")
        seconds[unit] += float(used)
        peak_kib[unit] = max(peak_kib[unit], int(memory))
    compiler = sum(seconds.values())
    own = sum(cpu for unit, cpu in seconds.items() if unit.startswith("reeve"))
    shown = sorted((unit for unit, cpu in seconds.items() if cpu >= MIN_SECONDS), key=lambda unit: -seconds[unit])

    print("\n CPU s  peak MiB")
    for unit in shown:
        print(f"{seconds[unit]:6.0f}  {peak_kib[unit] // 1024:8}  {unit}")
    for cpu, what in [
        (compiler - sum(seconds[unit] for unit in shown), f"{len(seconds) - len(shown)} others\n"),
        (own, "Reeve's crates"),
        (compiler - own, "dependencies"),
        (total - compiler, "not the Rust compiler: C, build scripts, tests"),
        (total, f"in total, within {elapsed:.0f} s"),
    ]:
        print(f"{cpu:6.0f}{'':12}{what}")


def measure(command: list[str]) -> int:
    with tempfile.NamedTemporaryFile("r", encoding="utf-8") as log:
        os.environ.update({LOG: log.name, "RUSTC_WRAPPER": str(Path(__file__).resolve())})
        began = time.monotonic()
        code, usage = run(command)
        report(log.read(), usage.ru_utime + usage.ru_stime, time.monotonic() - began)
    return code


def main() -> int:
    if len(sys.argv) < 2:
        print(__doc__, file=sys.stderr)
        return 2
    if log := os.environ.get(LOG):
        return wrap(sys.argv[1:], log)
    return measure(sys.argv[1:])


if __name__ == "__main__":
    sys.exit(main())
