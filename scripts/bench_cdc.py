#!/usr/bin/env python3
"""Compares a change stream with pg_recvlogical writing to a file. Both decode the same transaction, one after the other.

scripts/bench_cdc.py BIN_DIR [ROWS]    `make bench-cdc` builds the programs
"""

import os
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


def measure(folder: Path, fleet_pid: int, rows: int) -> None:
    postgres = tomllib.loads((folder / "fleet/vn-1/agent.toml").read_text())["postgres"]
    os.environ.update(PGHOST=postgres["socket_dir"], PGPORT=str(postgres["port"]), PGUSER="ctl_agent")
    tenant = run("reeve", "tenant", "ls", "-o", "name")
    database = run("psql", "-XAt", "postgres", "-c", "SELECT datname FROM pg_database WHERE datname ~ '^t_'")

    def sql(statement: str) -> str:
        return run("psql", "-XAtq", database, "-c", statement)

    as_owner = f"SET ROLE {database}_ddl;"
    sql(f"{as_owner} CREATE TABLE bench (id bigint PRIMARY KEY, ward int, note text, fee numeric, seen timestamptz)")
    server = ThreadingHTTPServer(("127.0.0.1", 0), Sink)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    run("reeve", "cdc", "create", tenant, "--to", f"http://127.0.0.1:{server.server_port}/", "--tables", "bench")
    run("reeve", "group", "restart", "vn-1")
    wait("the snapshot", lambda: Sink.has_snapshot)
    senders = "FROM pg_stat_replication WHERE application_name ~ '^reeve-cdc'"
    wait("the stream", lambda: sql(f"SELECT count(flush_lsn) {senders}") == "1")
    run("reeve", "cdc", "pause", tenant)
    wait("the pause", lambda: sql(f"SELECT count(*) {senders}") == "0")

    sql("SELECT pg_create_logical_replication_slot('bench', 'pgoutput')")
    values = "n, n % 40, md5(n::text), n / 100.0, now()"
    sql(f"{as_owner} INSERT INTO bench SELECT {values} FROM generate_series(1, {rows}) n")
    end = sql("SELECT pg_current_wal_flush_lsn()")
    sql("CHECKPOINT")
    options = ["-o", "proto_version=1", "-o", "publication_names=reeve_cdc_inserts,reeve_cdc_updates"]
    began = time.time()
    run("pg_recvlogical", "-d", database, "-S", "bench", "--start", "-E", end, "-f", str(folder / "out"), *options)
    reference = rows / (time.time() - began)
    sql("SELECT pg_drop_replication_slot('bench')")

    run("reeve", "cdc", "resume", tenant)
    wait("the rows", lambda: Sink.inserts >= rows)
    # The agent learns of the resume up to a second later, so the clock starts with its session.
    stream = rows / (Sink.last_insert - float(sql(f"SELECT extract(epoch FROM backend_start) {senders}")))
    agent = run("pgrep", "-P", str(fleet_pid), "-x", "reeve-agent")
    peak_kib = int(Path(f"/proc/{agent}/status").read_text().split("VmHWM:")[1].split()[0])
    print(f"one transaction of {rows} rows")
    print(f"pg_recvlogical to a file: {reference:.0f} rows/s")
    print(f"a stream to HTTP:         {stream:.0f} rows/s, {stream / reference:.2f} x")
    print(f"the agent's peak memory:  {peak_kib / 1024:.0f} MiB")


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    os.environ["PATH"] = f"{Path(sys.argv[1]).resolve()}:{os.environ['PATH']}"
    with tempfile.TemporaryDirectory() as name:
        folder, log = Path(name), Path(name) / "dev.log"
        # PostgreSQL may run as another user.
        folder.chmod(0o711)
        os.environ["REEVE_CONFIG"] = str(folder / "admin.toml")
        command = ["reeve", "dev", "--nodes", "1", "--regions", "vn", "--tenants", "1", "--persist", f"{name}/fleet"]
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
