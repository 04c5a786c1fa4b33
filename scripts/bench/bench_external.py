#!/usr/bin/env python3
"""Compares an external group with an own one, counts the connections of an idle agent, and times an adoption.

scripts/bench/bench_external.py BIN_DIR [TENANTS [IDLE_TENANTS]]    `make bench-external` builds the programs
"""

import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from bench_cdc import push, run, sql, timed, wait

AT_ONCE = 4
ROWS = 500_000
IDLE_SAMPLES = 120
ADOPTED_TABLES = 50
WRITERS = 20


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


def provider(folder: Path) -> str:
    """A connection string for the external server's superuser."""
    pid_file = next((folder / "fleet").rglob("postmaster.pid")).read_text().splitlines()
    return f"host={pid_file[4]} port={pid_file[3]} user=provider dbname=postgres"


def measure_adoption(folder: Path, databases: int) -> None:
    """Adopts databases that dbmate migrated, while their owner writes to some of them."""
    server = provider(folder)
    table = "CREATE TABLE visit_{} (id bigserial PRIMARY KEY, note text UNIQUE, seen timestamptz DEFAULT now());"
    tables = "".join(map(table.format, range(ADOPTED_TABLES)))
    history = "CREATE TABLE schema_migrations (version varchar PRIMARY KEY); INSERT INTO schema_migrations VALUES (1)"
    push(folder / "app", "1_init", f"-- migrate:up\n{tables}\n-- migrate:down\n")
    sql(server, "CREATE ROLE app LOGIN PASSWORD 'app'; GRANT app TO admin")
    sql(server, "CREATE DATABASE shop_0 OWNER app")
    sql(f"{server} dbname=shop_0", f"SET ROLE app; {tables} {history}")
    for number in range(1, databases):
        sql(server, f"CREATE DATABASE shop_{number} OWNER app TEMPLATE shop_0")
    script = folder / "write.sql"
    script.write_text(f"\\set n random(0, {ADOPTED_TABLES - 1})\nINSERT INTO visit_:n DEFAULT VALUES;\n")
    pgbench = ["pgbench", "-n", "-R", "10", "-T", "86400", "-f", str(script), "--log", f"--log-prefix={folder}/latency"]
    url = f"{server} host=127.0.0.1 user=app password=app"
    numbers = range(0, databases, max(1, databases // WRITERS))
    writers = [subprocess.Popen([*pgbench, f"{url} dbname=shop_{n}"], stdout=subprocess.DEVNULL) for n in numbers]
    try:
        seconds = timed("reeve", "tenant", "adopt", "--databases", "shop_*", "--quiet")
        if any(writer.poll() is not None for writer in writers):
            sys.exit("a writer failed")
    finally:
        for writer in writers:
            # pgbench ends its run at this signal, and writes the rest of its log.
            writer.send_signal(signal.SIGALRM)
            writer.wait()
    lines = [line for log in folder.glob("latency.*") for line in log.read_text().splitlines()]
    slowest = max(int(line.split()[2]) for line in lines) / 1000
    print(f"adopting {databases} databases: {seconds:.0f} s; the slowest of {len(lines)} writes took {slowest:.0f} ms")


def count_idle_connections(folder: Path) -> list[int]:
    """Samples the server's client sessions twice a second. No service is connected, so all are the agent's."""
    query = "SELECT count(*) - 1 FROM pg_stat_activity WHERE backend_type = 'client backend'"
    server, samples = provider(folder), []
    for _ in range(IDLE_SAMPLES):
        samples.append(int(sql(server, query)))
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
    with fleet("--external") as folder:
        measure_adoption(folder, tenants)


if __name__ == "__main__":
    main()
