#!/usr/bin/env python3
"""Compares an external group with an own one, and counts the connections of an idle agent with many tenants.

scripts/bench_external.py BIN_DIR [TENANTS [IDLE_TENANTS]]    `make bench-external` builds the programs
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from bench_cdc import push, run, timed, wait

AT_ONCE = 4
ROWS = 500_000
IDLE_SAMPLES = 120


@contextmanager
def fleet(*flags: str) -> Iterator[Path]:
    """Runs `reeve dev`, and yields a folder for files."""
    with tempfile.TemporaryDirectory() as name:
        folder, log = Path(name), Path(name) / "dev.log"
        # PostgreSQL may run as another user.
        folder.chmod(0o711)
        os.environ["REEVE_CONFIG"] = str(folder / "admin.toml")
        command = ["reeve", "dev", "--nodes", "1", "--regions", "vn", "--tenants", "0", "--persist", f"{name}/fleet"]
        with log.open("w") as output, subprocess.Popen([*command, *flags], stdout=output, stderr=output) as process:
            try:
                wait("the fleet", lambda: "gRPC" in log.read_text() or process.poll() is not None)
                if process.poll() is not None:
                    sys.exit(log.read_text())
                run("reeve", "backup", "policy", "--every", "off")
                yield folder
            finally:
                process.terminate()


def onboard(numbers: range, channel: str, at_once: int = AT_ONCE) -> float:
    """Returns the seconds that all of them took."""

    def create(number: int) -> None:
        run("reeve", "tenant", "create", f"{channel}-{number}", "--region", "vn", "--channel", channel, "--quiet")

    began = time.monotonic()
    with ThreadPoolExecutor(at_once) as pool:
        list(pool.map(create, numbers))
    return time.monotonic() - began


def measure(folder: Path, tenants: int) -> dict[str, float]:
    table = "CREATE TABLE visit (id bigint PRIMARY KEY, note text, seen timestamptz);"
    rows = f"INSERT INTO visit SELECT n, md5(n::text), now() FROM generate_series(1, {ROWS}) n;"
    push(folder / "large", "1_init", table + rows)
    onboard(range(1), "large")
    backup = ("reeve", "backup", "create", "large-0")
    restore = ("reeve", "restore", "large-0", "--backup", "latest", "--confirm", "large-0")
    seconds = {
        f"a backup of {ROWS} rows, median of 3": statistics.median(timed(*backup) for _ in range(3)),
        "its restore, median of 3": statistics.median(timed(*restore) for _ in range(3)),
    }
    push(folder / "small", "1_init", table)
    seconds[f"onboarding {tenants} tenants, {AT_ONCE} at once"] = onboard(range(tenants), "small")
    push(folder / "small", "2_ward", "ALTER TABLE visit ADD ward int;")
    seconds["a rollout to them"] = timed("reeve", "rollout", "start", "small", "--wait")
    return seconds


def count_idle_connections(folder: Path) -> list[int]:
    """Samples the server's client sessions twice a second. No service is connected, so all are the agent's."""
    pid_file = next((folder / "fleet").rglob("postmaster.pid")).read_text().splitlines()
    port, socket_dir = pid_file[3], pid_file[4]
    query = "SELECT count(*) - 1 FROM pg_stat_activity WHERE backend_type = 'client backend'"
    samples = []
    for _ in range(IDLE_SAMPLES):
        samples.append(int(run("psql", "-XAt", "-h", socket_dir, "-p", port, "postgres", "provider", "-c", query)))
        time.sleep(0.5)
    return samples


def main() -> None:
    if not 2 <= len(sys.argv) <= 4:
        sys.exit(__doc__)
    os.environ["PATH"] = f"{Path(sys.argv[1]).resolve()}:{os.environ['PATH']}"
    tenants = int(sys.argv[2]) if len(sys.argv) > 2 else 200
    idle_tenants = int(sys.argv[3]) if len(sys.argv) > 3 else 1000
    with fleet() as folder:
        own = measure(folder, tenants)
    with fleet("--external") as folder:
        for what, seconds in measure(folder, tenants).items():
            print(f"{what}: {own[what]:.1f} s on an own group, external {seconds / own[what]:.2f} x", flush=True)
        onboard(range(tenants, idle_tenants), "small")
        samples = count_idle_connections(folder)
        print(f"connections with {idle_tenants} idle tenants: median {statistics.median(samples)}, most {max(samples)}")


if __name__ == "__main__":
    main()
