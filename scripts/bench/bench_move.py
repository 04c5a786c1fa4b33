#!/usr/bin/env python3
"""Moves a tenant under pgbench and the NestJS example, and compares that with PostgreSQL's own subscription.

scripts/bench/bench_move.py BIN_DIR [MEGABYTES...]    `make bench-move` builds the programs; 200 and 2000 by default
"""

import json
import os
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from bench_cdc import push, run, sql, wait

NODE = str(Path(__file__).resolve().parents[1] / "clients/node.sh")
MEGABYTES_PER_SCALE = 15
PGBENCH_RATE = 200
BACKLOG_TRANSACTIONS = 40_000
ROWS_PER_TRANSACTION = 4
SCHEMA = """
CREATE TABLE pgbench_branches (bid int PRIMARY KEY, bbalance int, filler char(88));
CREATE TABLE pgbench_tellers (tid int PRIMARY KEY, bid int, tbalance int, filler char(84));
CREATE TABLE pgbench_accounts (aid int PRIMARY KEY, bid int, abalance int, filler char(84));
CREATE TABLE pgbench_history (tid int, bid int, aid int, delta int, mtime timestamp, filler char(22));
CREATE TABLE "Patient" (id serial PRIMARY KEY, name text NOT NULL);
"""


@dataclass
class Group:
    name: str
    folder: Path

    def database(self, name: str) -> str:
        """A connection string for the superuser."""
        postgres = tomllib.loads((self.folder / self.name / "agent.toml").read_text())["postgres"]
        return f"host={postgres['socket_dir']} port={postgres['port']} user=ctl_agent dbname={name}"


@contextmanager
def running(*command: str) -> Iterator[subprocess.Popen[str]]:
    pipe, null = subprocess.PIPE, subprocess.DEVNULL
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=null, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


def wait_for_mark(source: str, copy: str) -> None:
    """Returns once the copy has everything that the source has now."""
    mark = sql(source, """INSERT INTO "Patient" (name) VALUES ('mark') RETURNING id""")
    while sql(copy, f'SELECT count(*) FROM "Patient" WHERE id = {mark}') == "0":
        time.sleep(0.02)


@contextmanager
def subscription(source: str, target: Group) -> Iterator[str]:
    """Copies the database to the target with a subscription, and yields the copy once it has caught up."""
    copy = target.database("subscribed")
    sql(target.database("postgres"), "CREATE DATABASE subscribed")
    sql(copy, SCHEMA)
    tables = 'pgbench_branches, pgbench_tellers, pgbench_accounts, pgbench_history, "Patient"'
    sql(source, f"CREATE PUBLICATION bench FOR TABLE {tables}")
    sql(copy, f"CREATE SUBSCRIPTION bench CONNECTION '{source}' PUBLICATION bench")
    wait("the copy", lambda: sql(copy, "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel") == "t")
    wait_for_mark(source, copy)
    yield copy
    sql(copy, "DROP SUBSCRIPTION bench")
    sql(source, "DROP PUBLICATION bench")
    sql(target.database("postgres"), "DROP DATABASE subscribed WITH (FORCE)")


def peak_mebibytes(fleet_pid: int) -> float:
    agents = run("pgrep", "-P", str(fleet_pid), "-x", "reeve-agent").split()
    peaks = (Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0] for pid in agents)
    return max(map(int, peaks)) / 1024


def create_tenant(slug: str, megabytes: int, group: Group) -> str:
    """Returns the name of its database."""
    placement = ("--region", "vn", "--allow-region", "eu", "--domain", f"{slug}.example")
    run("reeve", "-q", "tenant", "create", slug, "--channel", "bench", *placement)
    name = str(json.loads(run("reeve", "-q", "tenant", "get", slug, "-o", "json"))["id"])
    scale = str(max(1, megabytes // MEGABYTES_PER_SCALE))
    subprocess.run(["pgbench", "-iq", "-IGv", "-s", scale, group.database(name)], check=True, capture_output=True)
    return name


def measure_move(megabytes: int, source: Group, target: Group) -> None:
    slug = f"moved-{megabytes}"
    name = create_tenant(slug, megabytes, source)
    # pgbench has a fixed URL, so it ignores the hold, and ends when the source closes.
    pgbench = ("pgbench", "-n", "-c", "2", "-R", str(PGBENCH_RATE), "-T", "86400", run("reeve", "-q", "url", slug))
    with running(NODE, "load", f"{slug}.example", "2") as requests, running(*pgbench) as load:
        if requests.stdout is None or requests.stdout.readline().strip() != "loading":
            sys.exit("the NestJS example did not start")
        began = time.monotonic()
        with subscription(source.database(name), target):
            reference = time.monotonic() - began
        if load.poll() is not None:
            sys.exit("pgbench has ended")
        began = time.time()
        operation = json.loads(run("reeve", "-q", "tenant", "move", slug, "--to", target.name, "-o", "json"))
        ended, status = time.time() - began, operation["move_status"]
        switch = next(step for step in operation["steps"] if step["name"] == "switch_group")
        switched = datetime.fromisoformat(switch["end_time"]).timestamp() - began
        served = json.loads(requests.communicate()[0])
    print(f"{megabytes} MB under pgbench at {PGBENCH_RATE} transactions a second")
    print(f"  writes were held for {status['paused_ms']} ms")
    print(f"  NestJS: {len(served['failures'])} of {served['requests']} requests failed; longest {served['longestMs']} ms")
    print(f"  a subscription copies and catches up in {reference:.1f} s")
    print(f"  the move switches after {switched:.1f} s, {switched / reference:.2f} x, and ends after {ended:.1f} s")
    run("reeve", "-q", "restore", "discard", slug, "--confirm", slug)


def catch_up(source: str, copy: str) -> float:
    """Blocks the copy while pgbench writes. Returns the rows a second with which it catches up afterwards."""
    with running("psql", "-XAtq", copy) as blocker:
        if blocker.stdin is None or blocker.stdout is None:
            sys.exit("psql has no pipes")
        print("BEGIN; LOCK pgbench_accounts IN SHARE MODE; SELECT 1;", file=blocker.stdin, flush=True)
        blocker.stdout.readline()
        options = f"{source} options='-c synchronous_commit=off'"
        run("pgbench", "-n", "-M", "prepared", "-c", "2", "-t", str(BACKLOG_TRANSACTIONS // 2), options)
        began = time.monotonic()
        blocker.communicate("COMMIT;")
    wait_for_mark(source, copy)
    return BACKLOG_TRANSACTIONS * ROWS_PER_TRANSACTION / (time.monotonic() - began)


def measure_catching_up(source: Group, target: Group) -> None:
    original = source.database(create_tenant("behind", 200, source))
    with subscription(original, target) as copy:
        reference = catch_up(original, copy)
    run("reeve", "-q", "tenant", "move", "behind", "--to", target.name, "--switch", "manual")
    side = sql(target.database("postgres"), "SELECT datname FROM pg_database WHERE datname ~ '_new_'")
    rate = catch_up(original, target.database(side))
    run("reeve", "-q", "tenant", "switch", "behind")
    print(f"catching up with {BACKLOG_TRANSACTIONS} transactions of pgbench")
    print(f"  a subscription: {reference:.0f} rows/s")
    print(f"  a move:         {rate:.0f} rows/s, {rate / reference:.2f} x")


def measure(folder: Path, fleet_pid: int, sizes: list[int]) -> None:
    lines = (folder / "fleet/service.env").read_text().splitlines()
    os.environ.update((name, value) for name, _, value in (line.partition("=") for line in lines))
    source, target = Group("vn-1", folder / "fleet"), Group("eu-1", folder / "fleet")
    run("reeve", "-q", "backup", "policy", "--every", "off")
    push(folder / "bench", "1_init", SCHEMA)
    measure_catching_up(source, target)
    for megabytes in sizes:
        measure_move(megabytes, source, target)
    print(f"the agents' peak memory: {peak_mebibytes(fleet_pid):.0f} MiB")


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    os.environ["PATH"] = f"{Path(sys.argv[1]).resolve()}:{os.environ['PATH']}"
    run(NODE, "build")
    with tempfile.TemporaryDirectory() as name:
        folder, log = Path(name), Path(name) / "dev.log"
        # PostgreSQL may run as another user.
        folder.chmod(0o711)
        os.environ["REEVE_CONFIG"] = str(folder / "admin.toml")
        command = ["reeve", "dev", "--nodes", "1", "--tenants", "0", "--persist", f"{name}/fleet"]
        with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as fleet:
            try:
                wait("the fleet", lambda: "gRPC" in log.read_text() or fleet.poll() is not None)
                if fleet.poll() is not None:
                    sys.exit(log.read_text())
                measure(folder, fleet.pid, [int(size) for size in sys.argv[2:]] or [200, 2000])
            finally:
                fleet.terminate()


if __name__ == "__main__":
    main()
