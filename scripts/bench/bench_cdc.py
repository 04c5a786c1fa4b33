#!/usr/bin/env python3
"""Measures change streams: against pg_recvlogical, with 2,000 tables, and what idle ones cost while a neighbour writes.

scripts/bench/bench_cdc.py BIN_DIR [ROWS]    `make bench-cdc` builds the programs
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import tomllib
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

TIMEOUT_SECONDS = 600
TABLES = 2000
IDLE_STREAMS = 25
SENDERS = "FROM pg_stat_replication WHERE application_name ~ '^reeve-cdc'"


class Sink(BaseHTTPRequestHandler):
    """Counts inserts, and keeps nothing."""

    protocol_version = "HTTP/1.1"
    inserts = 0
    last_insert = 0.0
    has_snapshot = False

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        Sink.last_insert = time.time()
        Sink.inserts += body.count(b'},"op":"c"')
        Sink.has_snapshot = Sink.has_snapshot or b'"event":"snapshot_end"' in body
        self.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")


def run(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def wait(what: str, is_reached: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not is_reached():
        if time.monotonic() > deadline:
            sys.exit(f"gave up waiting for {what}")
        time.sleep(0.2)


def sql(database: str, statement: str) -> str:
    return run("psql", "-XAtq", database, "-c", statement)


def timed(*command: str) -> float:
    began = time.monotonic()
    run(*command)
    return time.monotonic() - began


def create_tenant(slug: str, channel: str) -> str:
    """Returns its database."""
    run("reeve", "tenant", "create", slug, "--region", "vn", "--channel", channel, "--quiet")
    return str(json.loads(run("reeve", "tenant", "get", slug, "-o", "json"))["id"])


def push(folder: Path, name: str, statements: str) -> None:
    """Adds a migration to the channel that is named like the folder."""
    folder.mkdir(exist_ok=True)
    (folder / f"{name}.sql").write_text(statements)
    run("reeve", "schema", "push", folder.name, str(folder))


def start_stream(tenant: str, sink: str) -> str:
    """Returns its ID once the sink has its snapshot."""
    Sink.has_snapshot = False
    stream = json.loads(run("reeve", "cdc", "create", tenant, "--to", sink, "-o", "json"))
    wait("the snapshot", lambda: Sink.has_snapshot)
    return str(stream["id"])


def insert(database: str, rows: int) -> str:
    return f"SET ROLE {database}_ddl; INSERT INTO bench SELECT n, n % 40, md5(n::text), n / 100.0, now() " + (
        f"FROM generate_series(1, {rows}) n"
    )


def measure_throughput(folder: Path, sink: str, fleet_pid: int, rows: int) -> None:
    """A stream and pg_recvlogical decode the same transaction, one after the other."""
    database = create_tenant("busy", "small")
    start_stream("busy", sink)
    wait("the stream", lambda: sql(database, f"SELECT count(flush_lsn) {SENDERS}") == "1")
    run("reeve", "cdc", "pause", "busy")
    wait("the pause", lambda: sql(database, f"SELECT count(*) {SENDERS}") == "0")

    sql(database, "SELECT pg_create_logical_replication_slot('bench', 'pgoutput')")
    sql(database, insert(database, rows))
    end = sql(database, "SELECT pg_current_wal_flush_lsn()")
    sql(database, "CHECKPOINT")
    options = ["-o", "proto_version=1", "-o", "publication_names=reeve_cdc_inserts,reeve_cdc_updates"]
    receive = ["pg_recvlogical", "-d", database, "-S", "bench", "--start", "-E", end, "-f", str(folder / "out")]
    reference = rows / timed(*receive, *options)
    sql(database, "SELECT pg_drop_replication_slot('bench')")

    run("reeve", "cdc", "resume", "busy")
    wait("the rows", lambda: Sink.inserts >= rows)
    # The agent learns of the resume up to a second later, so the clock starts with its session.
    stream = rows / (Sink.last_insert - float(sql(database, f"SELECT extract(epoch FROM backend_start) {SENDERS}")))
    agent = run("pgrep", "-P", str(fleet_pid), "-x", "reeve-agent")
    peak_kib = int(Path(f"/proc/{agent}/status").read_text().split("VmHWM:")[1].split()[0])
    print(f"one transaction of {rows} rows")
    print(f"  pg_recvlogical to a file: {reference:.0f} rows/s")
    print(f"  a stream to HTTP:         {stream:.0f} rows/s, {stream / reference:.2f} x")
    print(f"  the agent's peak memory:  {peak_kib / 1024:.0f} MiB")
    run("reeve", "cdc", "rm", "busy")


def measure_many_tables(folder: Path, sink: str) -> None:
    """Two tenants get the same migrations, and one of them has a stream."""
    columns = ", ".join(f"c{n} text" for n in range(15))
    push(folder / "large", "1_init", "".join(f"CREATE TABLE t{n} (id int PRIMARY KEY, {columns});\n" for n in range(TABLES)))
    create_tenant("plain", "large")
    create_tenant("streamed", "large")
    began = time.monotonic()
    start_stream("streamed", sink)
    print(f"a tenant with {TABLES} tables")
    print(f"  from `cdc create` to the snapshot's end: {time.monotonic() - began:.1f} s")
    times: dict[str, list[float]] = {"plain": [], "streamed": []}
    for version in range(2, 7):
        change = "".join(f"ALTER TABLE t{n} ADD v{version} int;\n" for n in range(20))
        push(folder / "large", f"{version}_change", f"{change}CREATE TABLE n{version} (id int PRIMARY KEY);")
        for tenant, seconds in times.items():
            seconds.append(timed("reeve", "tenant", "migrate", tenant, "--to", str(version)))
    plain, streamed = (statistics.median(seconds) for seconds in times.values())
    print(f"  a migration of 21 statements, median of 5: {plain:.2f} s, with a stream {streamed / plain:.2f} x")
    run("reeve", "cdc", "rm", "streamed")


def cpu_seconds(pids: list[str]) -> float:
    fields = [Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in pids]
    return sum(int(of_one[11]) + int(of_one[12]) for of_one in fields) / os.sysconf("SC_CLK_TCK")


def measure_idle_streams(sink: str) -> None:
    database = create_tenant("neighbour", "small")
    create_tenant("idle", "small")
    for _ in range(IDLE_STREAMS):
        start_stream("idle", sink)
    wait("the streams", lambda: sql(database, f"SELECT count(flush_lsn) {SENDERS}") == str(IDLE_STREAMS))
    senders, start = sql(database, f"SELECT pid {SENDERS}").split(), sql(database, "SELECT pg_current_wal_lsn()")
    before = cpu_seconds(senders)
    sql(database, insert(database, 200_000))
    end = sql(database, "SELECT pg_current_wal_lsn()")
    wait("the streams", lambda: sql(database, f"SELECT bool_and(flush_lsn >= '{end}') {SENDERS}") == "t")
    megabytes = int(sql(database, f"SELECT '{end}'::pg_lsn - '{start}'")) / 1e6
    print(f"{IDLE_STREAMS} idle streams, and a neighbour's insert of {megabytes:.0f} MB of WAL")
    print(f"  CPU time of their WAL senders: {cpu_seconds(senders) - before:.1f} s")


def measure(folder: Path, fleet_pid: int, rows: int) -> None:
    postgres = tomllib.loads((folder / "fleet/vn-1/agent.toml").read_text())["postgres"]
    os.environ.update(PGHOST=postgres["socket_dir"], PGPORT=str(postgres["port"]), PGUSER="ctl_agent")
    server = ThreadingHTTPServer(("127.0.0.1", 0), Sink)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    sink = f"http://127.0.0.1:{server.server_port}/"
    table = "CREATE TABLE bench (id bigint PRIMARY KEY, ward int, note text, fee numeric, seen timestamptz);"
    push(folder / "small", "1_init", table)
    measure_throughput(folder, sink, fleet_pid, rows)
    measure_many_tables(folder, sink)
    measure_idle_streams(sink)


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    os.environ["PATH"] = f"{Path(sys.argv[1]).resolve()}:{os.environ['PATH']}"
    with tempfile.TemporaryDirectory() as name:
        folder, log = Path(name), Path(name) / "dev.log"
        # PostgreSQL may run as another user.
        folder.chmod(0o711)
        os.environ["REEVE_CONFIG"] = str(folder / "admin.toml")
        command = ["reeve", "dev", "--nodes", "1", "--regions", "vn", "--tenants", "0", "--persist", f"{name}/fleet"]
        with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as fleet:
            try:
                wait("the fleet", lambda: "gRPC" in log.read_text() or fleet.poll() is not None)
                if fleet.poll() is not None:
                    sys.exit(log.read_text())
                measure(folder, fleet.pid, int(sys.argv[2]) if len(sys.argv) == 3 else 1_000_000)
            finally:
                fleet.terminate()


if __name__ == "__main__":
    main()
