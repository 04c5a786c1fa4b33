#!/usr/bin/env python3
"""Measures what monitoring costs: during a flood of errors, and in the periodic checks of many tenants.

scripts/bench/bench_monitoring.py BIN_DIR [TENANTS [ROUNDS [SECONDS]]]    `make bench-monitoring` builds the programs

The defaults are 1000, 6 and 5. 0 tenants leaves out the periodic checks, and 0 rounds leaves out the flood.
"""

import json
import os
import re
import signal
import statistics
import subprocess
import sys
import time
import tomllib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import UTC, datetime
from http.client import HTTPConnection
from pathlib import Path

from bench_cdc import cpu_seconds, create_tenant, push, run, sql
from bench_external import fleet, onboard
from bench_move import SCHEMA, running

TABLE = "CREATE TABLE visit (id serial PRIMARY KEY, ward int);"
PGBENCH_ROWS = """
INSERT INTO pgbench_branches SELECT n, 0 FROM generate_series(1, 4) n;
INSERT INTO pgbench_tellers SELECT n, (n - 1) / 10 + 1, 0 FROM generate_series(1, 40) n;
INSERT INTO pgbench_accounts SELECT n, (n - 1) / 100000 + 1, 0, '' FROM generate_series(1, 400000) n;
"""
CLIENTS = 4
ERRORS_PER_SECOND = 1000
DISTINCT_ERRORS_PER_SECOND = 5000
# Enough to keep the sequence checks at their highest rate: four in 10 s, and each tenant once in 30 s.
WRITERS = 20
WRITES_PER_SECOND = 5
CHECKS_SECONDS = 120
# Each pattern matches the text of the agent's queries in `pg_stat_statements`.
QUERIES = {
    "lock waits, vacuum holders and oldest databases": "long_wait AS|holder AS|AS multixact",
    "temporary files": "pg_stat_file.concat_ws",
    "snapshots and cleanup of pg_stat_statements": "pg_stat_statements",
}
SEQUENCE_QUERY = "pg_sequence_last_value"
LOAD_QUERIES = "AS has_long_writer|AS rows_written"


class Member:
    """The fleet's only agent, and its PostgreSQL."""

    def __init__(self, folder: Path) -> None:
        config = tomllib.loads((folder / "fleet/vn-1/agent.toml").read_text())
        postgres = config["postgres"]
        self.admin = f"host={postgres['socket_dir']} port={postgres['port']} user=ctl_agent dbname=postgres"
        self.http: str = config["http"]["listen"]
        self.data = folder / "fleet/vn-1/pg"
        self.agent = run("pgrep", "-P", run("pgrep", "-P", str(os.getpid()), "-x", "reeve"), "-x", "reeve-agent")
        # Archiving WAL would count as the agent's CPU time.
        for store in run("reeve", "backup", "store", "ls", "-o", "name").split():
            run("reeve", "backup", "store", "rm", store, "--force")

    def agent_seconds(self) -> float:
        return cpu_seconds([self.agent])

    def backend_seconds(self) -> float:
        """The CPU time of the postmaster, of all its children that have exited, and of the agent's open sessions."""
        postmaster = (self.data / "postmaster.pid").read_text().split()[0]
        fields = Path(f"/proc/{postmaster}/stat").read_text().rsplit(")", 1)[1].split()
        seconds = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
        for pid in run("pgrep", "-P", postmaster, "-f", "ctl_agent").split():
            with suppress(FileNotFoundError, ProcessLookupError):
                seconds += cpu_seconds([pid])
        return seconds

    def resident_mib(self) -> float:
        return int(Path(f"/proc/{self.agent}/status").read_text().split("VmRSS:")[1].split()[0]) / 1024

    def unchecked(self) -> int:
        """The number of databases that have had no integrity check."""
        with closing(HTTPConnection(self.http)) as connection:
            connection.request("GET", "/metrics")
            page = connection.getresponse().read().decode()
        return int(float(page.split('reeve_agent_integrity_databases{state="not_checked"}')[1].split()[0]))

    @contextmanager
    def paused(self) -> Iterator[None]:
        """A primary without standbys needs no lease, so PostgreSQL keeps running."""
        os.kill(int(self.agent), signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(int(self.agent), signal.SIGCONT)

    def session_seconds(self, databases: set[str], began: datetime, ended: datetime) -> float:
        """The duration of the agent's sessions in these databases, from PostgreSQL's log."""
        seconds = 0.0
        for path in (self.data / "log").glob("*.json"):
            for text in path.read_text().split("\n")[:-1]:
                if duration := re.search(r'"disconnection: session time: (\d+):(\d+):([\d.]+) user=ctl_agent ', text):
                    line = json.loads(text)
                    at = datetime.fromisoformat(line["timestamp"].replace(" UTC", "Z"))
                    if line["dbname"] in databases and began <= at <= ended:
                        seconds += int(duration[1]) * 3600 + int(duration[2]) * 60 + float(duration[3])
        return seconds


def is_reached_within(seconds: int, is_reached: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + seconds
    while not (reached := is_reached()) and time.monotonic() < deadline:
        time.sleep(1)
    return reached


class Flood:
    """A tenant whose inserts name a missing column."""

    def __init__(self) -> None:
        create_tenant("flood", "small")
        self.url = run("reeve", "url", "flood")
        self.sent = 0

    def send(self, rate: int, seconds: int, is_distinct: bool = False) -> float:
        """Returns the rate that it reached. pgbench would stop at the first error, so this uses psql."""
        null, began, before = subprocess.DEVNULL, time.monotonic(), self.sent
        with subprocess.Popen(["psql", "-Xq", self.url], stdin=subprocess.PIPE, stderr=null, text=True) as psql:
            assert psql.stdin
            while time.monotonic() < began + seconds:
                for _ in range(rate // 20):
                    self.sent += 1
                    psql.stdin.write(f"INSERT INTO visit (missing_{self.sent if is_distinct else 0}) VALUES (1);\n")
                psql.stdin.flush()
                time.sleep(max(0, began + (self.sent - before) / rate - time.monotonic()))
        return (self.sent - before) / (time.monotonic() - began)

    def counts(self) -> list[int]:
        """Empty while the agent does not answer, as just after a pause."""
        result = subprocess.run(["reeve", "tenant", "errors", "flood", "-o", "json"], capture_output=True, check=False)
        counts = [] if result.returncode else json.loads(result.stdout)["counts"]
        return [one["count"] for one in counts if one["cause"] == "schema"]

    def wait_until_counted(self) -> None:
        if not is_reached_within(60, lambda: sum(self.counts()) == self.sent):
            sys.exit(f"the agent counted {sum(self.counts())} of {self.sent} errors")


def measure_flood(folder: Path, rounds: int, seconds: int) -> None:
    member = Member(folder)
    push(folder / "small", "1_init", TABLE)
    push(folder / "pgbench", "1_init", SCHEMA + PGBENCH_ROWS)
    database = create_tenant("load", "pgbench")
    url, flood = run("reeve", "url", "load"), Flood()
    setups = ["no flood", "flood", "flood, agent paused"]
    tps: dict[str, list[float]] = {setup: [] for setup in setups}
    shares: dict[str, list[float]] = {setup: [] for setup in setups}
    rates, memory = [], member.resident_mib()
    for number in range(rounds):
        # The order is reversed in half of the rounds, since tables age as they are used.
        for setup in reversed(setups) if number % 2 else setups:
            sql(f"{member.admin} dbname={database}", "VACUUM ANALYZE")
            sql(member.admin, "CHECKPOINT")
            with ExitStack() as stack:
                if setup == "flood, agent paused":
                    stack.enter_context(member.paused())
                began, before = time.monotonic(), member.agent_seconds()
                pgbench = stack.enter_context(running("pgbench", "-n", f"-T{seconds}", f"-c{CLIENTS}", url))
                if setup != "no flood":
                    rates.append(flood.send(ERRORS_PER_SECOND, seconds))
                output = pgbench.communicate()[0]
                shares[setup].append((member.agent_seconds() - before) / (time.monotonic() - began))
            if pgbench.returncode:
                sys.exit(f"pgbench failed in the setup '{setup}'")
            tps[setup].append(float(output.split("tps = ")[1].split()[0]))
            flood.wait_until_counted()

    print(f"pgbench with {CLIENTS} clients, median of {rounds} rounds of {seconds} s")
    print(f"  a flood is {ERRORS_PER_SECOND} errors a second; the slowest reached {min(rates):.0f}")
    for setup in setups:
        rate, share = statistics.median(tps[setup]), statistics.median(shares[setup])
        print(f"  {setup}: {rate:.0f} tps; the agent uses {share:.1%} of a core")
    for other, cost in (("flood, agent paused", "all of the agent's work"), ("no flood", "the whole flood")):
        ratios = [ours / theirs for ours, theirs in zip(tps["flood"], tps[other], strict=True)]
        spread = f"{min(ratios):.3f} to {max(ratios):.3f}"
        print(f"  flood / {other}: {statistics.median(ratios):.3f} ({spread}), the cost of {cost}")
    print(f"  the agent's memory: {memory:.1f} MiB before, {member.resident_mib():.1f} MiB after", flush=True)

    print(f"floods of {2 * seconds} s in which each error names another column, without pgbench")
    for _ in range(6):
        began, before, memory = time.monotonic(), member.agent_seconds(), member.resident_mib()
        rate = flood.send(DISTINCT_ERRORS_PER_SECOND, 2 * seconds, is_distinct=True)
        flood.wait_until_counted()
        share = (member.agent_seconds() - before) / (time.monotonic() - began)
        print(f"  {rate:.0f} a second: {share:.1%} of a core, {memory:.1f} to {member.resident_mib():.1f} MiB")
    print(f"`reeve tenant errors` has all {flood.sent} errors, in {len(flood.counts())} counts", flush=True)


def measure_checks(folder: Path, tenants: int) -> None:
    member = Member(folder)
    # Autovacuum's workers would count as the agent's sessions. A later reload would make the agent probe every login.
    run("reeve", "group", "config", "set", "vn-1", "autovacuum=off", "pg_stat_statements.track_planning=on")
    push(folder / "small", "1_init", TABLE)
    print(f"created {tenants} tenants in {onboard(range(tenants), 'small', at_once=8):.0f} s", flush=True)
    sql(member.admin, "ANALYZE")
    sql(member.admin, "CREATE EXTENSION IF NOT EXISTS pg_stat_statements")
    (folder / "write.sql").write_text("INSERT INTO visit (ward) VALUES (1);")
    write = ("pgbench", "-n", "-T3600", f"-R{WRITES_PER_SECOND}", "-f", str(folder / "write.sql"))
    urls = [run("reeve", "url", f"small-{number}") for number in range(min(WRITERS, tenants))]
    with ExitStack() as stack:
        writers = [stack.enter_context(running(*write, url)) for url in urls]
        # Each database gets an integrity check a minute after its creation.
        if not is_reached_within(120, lambda: member.unchecked() == 0):
            print(f"{member.unchecked()} first integrity checks remain, and inflate the upper bounds")
        evictions = sql(member.admin, "SELECT dealloc FROM pg_stat_statements_info")
        sql(member.admin, "SET pg_stat_statements.track = none; SELECT pg_stat_statements_reset('ctl_agent'::regrole)")
        began, agent, backends = datetime.now(UTC), member.agent_seconds(), member.backend_seconds()
        time.sleep(CHECKS_SECONDS)
        ended, agent, backends = datetime.now(UTC), member.agent_seconds() - agent, member.backend_seconds() - backends
        query = """SELECT json_agg(json_build_array(query, datname, calls, (total_plan_time + total_exec_time) / 1000))
            FROM pg_stat_statements JOIN pg_database d ON d.oid = dbid WHERE userid = 'ctl_agent'::regrole"""
        statements: list[tuple[str, str, int, float]] = json.loads(sql(member.admin, query))
        if sql(member.admin, "SELECT dealloc FROM pg_stat_statements_info") != evictions:
            print("pg_stat_statements evicted entries, so the time of queries may be too low")
        if any(writer.poll() is not None for writer in writers):
            sys.exit("a tenant stopped writing")

    def show(what: str, seconds: float) -> None:
        print(f"  {seconds / (ended - began).total_seconds():6.2%}  {what}", flush=True)

    def query_seconds(pattern: str) -> float:
        found = [seconds for text, _, _, seconds in statements if re.search(pattern, text)]
        return sum(found) if found else sys.exit(f"no query of the agent matches '{pattern}'")

    print(f"{tenants} tenants, of which {len(urls)} write; shares of a core over {CHECKS_SECONDS} s")
    show("CPU of the agent's process, for all its work", agent)
    show("CPU of its sessions and the postmaster, for all its work", backends)
    show("their sum, an upper bound for all periodic checks", agent + backends)
    checks = [(database, calls) for text, database, calls, _ in statements if SEQUENCE_QUERY in text]
    if not checks:
        sys.exit("the agent checked no sequence")
    parts = {what: query_seconds(pattern) for what, pattern in QUERIES.items()}
    sessions = member.session_seconds({database for database, _ in checks}, began, ended)
    parts[f"{sum(calls for _, calls in checks)} sequence checks, with all other sessions in their databases"] = sessions
    print("elapsed time in PostgreSQL, which is an upper bound for its CPU time")
    for what, seconds in parts.items():
        show(what, seconds)
    show("their sum", sum(parts.values()))
    load = query_seconds(LOAD_QUERIES)
    show("the load of all databases, of which these checks need only a few columns", load)
    print("an upper bound for these checks and the error counts")
    show("that sum, the load, and the agent's whole process", sum(parts.values()) + load + agent)


def main() -> None:
    if not 2 <= len(sys.argv) <= 5:
        sys.exit(__doc__)
    os.environ["PATH"] = f"{Path(sys.argv[1]).resolve()}:{os.environ['PATH']}"
    given = [int(number) for number in sys.argv[2:]]
    tenants, rounds, seconds = given + [1000, 6, 5][len(given) :]
    if rounds:
        with fleet() as folder:
            measure_flood(folder, rounds, seconds)
    if tenants:
        with fleet() as folder:
            measure_checks(folder, tenants)


if __name__ == "__main__":
    main()
