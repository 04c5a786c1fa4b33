"""psycopg, SQLAlchemy and the Django example against `reeve dev`."""

import asyncio
import gc
import json
import multiprocessing
import os
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.client import HTTPConnection
from pathlib import Path
from unittest import mock

import guide_cases
import psycopg
from sqlalchemy import select, text
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from reeve import ConfigError, NoTenant, Reeve, TenantSuspended, Unavailable, current_tenant
from reeve.sqlalchemy import async_sessionmaker, create_engine, sessionmaker
from reeve.testing import FakeReeve, FakeTenant

EXAMPLE = Path(__file__).parent.parent / "examples/hospital"
FLEET = "--nodes 1 --regions vn --members 2 --tenants 0"
work = Path(tempfile.mkdtemp())


class Base(DeclarativeBase):
    pass


class Visit(Base):
    __tablename__ = "visits_visit"
    id: Mapped[int] = mapped_column(primary_key=True)
    mrn: Mapped[str]
    reason: Mapped[str]


def cli(words, *more):
    ran = subprocess.run(["reeve", *words.split(), *more], cwd=EXAMPLE, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, f"reeve {words}: {ran.stdout}{ran.stderr}"
    return ran.stdout


def until(what, condition):
    deadline = time.monotonic() + 180
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)
    return result


def start(cleanup, command, log, **options):
    with open(log, "w") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, **options)
    cleanup(process.wait)
    cleanup(process.terminate)
    return process


def setUpModule():
    unittest.addModuleCleanup(shutil.rmtree, work)
    work.chmod(0o755)
    unittest.enterModuleContext(mock.patch.dict(os.environ))
    os.environ["REEVE_CONFIG"] = str(work / "config.toml")
    log = work / "dev.log"
    dev = start(unittest.addModuleCleanup, ["reeve", "dev", *FLEET.split()], log)
    until("the fleet", lambda: "Ctrl-C" in log.read_text() or dev.poll() is not None)
    exports = [
        shlex.split(line)[1] for line in log.read_text().splitlines() if line.strip().startswith("export REEVE_")
    ]
    assert exports, log.read_text()
    os.environ.update(export.split("=", 1) for export in exports)
    cli("rollout exec hospital --name 1.0 --", sys.executable, "manage.py", "migrate")
    for slug in "abc":
        cli(f"tenant create {slug} --region vn --channel hospital --domain {slug}.example")
    # Nothing may follow these.
    os.environ.update(PGHOSTADDR="127.0.0.2", PGDATABASE="postgres", PGOPTIONS="-c search_path=none")


def ask(reeve, slug, query="SELECT current_database()"):
    with reeve.run_as(slug), reeve.connection() as connection:
        return connection.execute(query).fetchone()[0]


class Psycopg(unittest.TestCase):
    def test_tenants_share_the_budget_and_wait_their_turn(self):
        with Reeve(max_connections=2, timeout=120) as reeve, ThreadPoolExecutor(6) as threads:
            ids = {tenant.slug: tenant.id for tenant in reeve.tenants()}
            lock, active, peak = threading.Lock(), set(), [0]

            def job(slug):
                with reeve.run_as(slug), reeve.connection() as connection:
                    with lock:
                        active.add(connection)
                        peak[0] = max(peak[0], sum(not other.closed for other in active))
                    return connection.execute("SELECT current_database()").fetchone()[0] == ids[slug]

            self.assertTrue(all(threads.map(job, "aaabbbccc" * 2)))
            self.assertLessEqual(peak[0], 2)

    def test_a_full_budget_times_out_and_a_cancelled_wait_costs_nothing(self):
        async def borrow(reeve):
            async with reeve.run_as("b"), reeve.aconnection() as connection:
                return await (await connection.execute("SELECT 1")).fetchone()

        with Reeve(max_connections=1, timeout=120) as reeve:
            with reeve.run_as("a"), reeve.connection():
                self.assertRaises(TimeoutError, asyncio.run, asyncio.wait_for(borrow(reeve), 0.05))
                reeve._start().pool._timeout = 0.05
                with self.assertRaises(Unavailable) as full:
                    ask(reeve, "b")
                self.assertEqual(full.exception.reason, "POOL_TIMEOUT")
                reeve._start().pool._timeout = 120
            self.assertEqual(asyncio.run(borrow(reeve)), (1,))

    def test_a_connection_comes_back_clean_or_is_replaced(self):
        with Reeve(timeout=120) as reeve, reeve.run_as("c"):
            with self.assertRaises(ZeroDivisionError), reeve.connection() as first:
                first.execute("INSERT INTO visits_visit (mrn, reason) VALUES ('rolled back', '')")
                raise ZeroDivisionError
            with reeve.connection() as connection:
                connection.autocommit = True
            with reeve.connection() as connection:
                self.assertIs(connection, first)
                self.assertFalse(connection.autocommit)
            self.assertEqual(ask(reeve, "c", "SELECT count(*) FROM visits_visit WHERE mrn = 'rolled back'"), 0)
            # The block swallows the error, and must not pass for committed.
            with self.assertRaises(psycopg.OperationalError), reeve.connection() as connection:
                end = "SELECT pg_terminate_backend(pg_backend_pid())"
                self.assertRaises(psycopg.OperationalError, connection.execute, end)
            self.assertEqual(ask(reeve, "c", "SELECT 1"), 1)

    def test_idle_connections_close(self):
        with Reeve(idle_timeout=0.1, timeout=120) as reeve:
            with reeve.run_as("a"), reeve.connection() as connection:
                pass
            self.assertTrue(until("the connection to close", lambda: connection.closed))

    def test_a_suspension_ends_running_statements(self):
        with Reeve(timeout=120) as reeve, ThreadPoolExecutor() as threads:
            running = threads.submit(ask, reeve, "c", "SELECT pg_sleep(600)")
            sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
            until("the statement", lambda: ask(reeve, "c", sleeping))
            cli("tenant suspend c")
            try:
                self.assertIsInstance(running.exception(180), psycopg.OperationalError)
                until("the watch", lambda: len(reeve.tenants()) == 2)
                self.assertRaises(TenantSuspended, reeve.resolve, "c.example")
            finally:
                cli("tenant resume c")

    def test_a_forked_worker_has_its_own_connections(self):
        with Reeve(timeout=120) as reeve:
            backend = ask(reeve, "a", "SELECT pg_backend_pid()")
            if (child := os.fork()) == 0:
                try:
                    is_own = ask(reeve, "a", "SELECT pg_backend_pid()") != backend
                    reeve.close()
                    os._exit(0 if is_own else 1)
                finally:
                    os._exit(2)
            self.assertEqual(os.waitpid(child, 0)[1], 0)
            self.assertEqual(ask(reeve, "a", "SELECT pg_backend_pid()"), backend)

    def test_the_fake_connects_to_a_url(self):
        url = cli("url a").strip() + "&hostaddr=&options="
        with FakeReeve([FakeTenant("x", database_url=url), FakeTenant("y")], timeout=120) as fake, Reeve() as real:
            self.assertEqual(ask(fake, "x"), real.resolve("a").id)
            self.assertRaisesRegex(ConfigError, "database_url", ask, fake, "y")


class Identity(unittest.TestCase):
    def test_workers_enroll_once_and_revocation_ends_access(self):
        token_file, folder = work / "token", work / "enrolled"
        cli(f"cluster join-token --role service --name lab --tenant a --out {token_file}")
        token = token_file.read_text()
        with Reeve(identity=work / "wrong", join_token=token.strip()[:-64] + "0" * 64) as reeve:
            self.assertRaisesRegex(Unavailable, "another cluster", reeve.ready)
        with ExitStack() as stack, ThreadPoolExecutor() as threads:
            workers = [stack.enter_context(Reeve(identity=folder, join_token=token, timeout=120)) for _ in range(3)]
            listed = threads.map(lambda worker: [tenant.slug for tenant in worker.tenants()], workers)
            self.assertEqual(list(listed), [["a"]] * 3)
            self.assertEqual((folder / "client.key").stat().st_mode & 0o777, 0o600)
            self.assertTrue(workers[0].health().ok)
            principals = json.loads(cli("principal ls -o json"))
            lab = next(one["id"] for one in principals["principals"] if one["id"].endswith("/lab"))
            cli(f"principal revoke {lab} --confirm {lab}")
            until("the revocation", lambda: not workers[0].health().ok)

    def test_a_database_server_cannot_pose_as_a_node(self):
        fleet = Path(os.environ["REEVE_IDENTITY"]).parent
        certificate = next(fleet.rglob("identity/pg.crt"))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, certificate.with_suffix(".key"))
        context.set_alpn_protocols(["h2"])

        async def main():
            server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context)
            async with server, Reeve(nodes=f"127.0.0.1:{server.sockets[0].getsockname()[1]}") as reeve:
                while "not a node" not in (reeve.health().error or ""):
                    await asyncio.sleep(0.05)
                return reeve.health().ok

        self.assertFalse(asyncio.run(asyncio.wait_for(main(), 180)))


class SqlAlchemy(unittest.TestCase):
    def test_a_session_belongs_to_one_tenant(self):
        with Reeve(max_connections=2, timeout=120) as reeve:
            Session = sessionmaker(reeve)
            self.assertRaises(NoTenant, Session)
            with reeve.run_as("c"), Session() as session:
                session.add(visit := Visit(mrn="orm", reason="cough"))
                session.commit()
                key = visit.id
                with reeve.run_as("b"):
                    self.assertRaises(NoTenant, session.get, Visit, key)
                    self.assertRaises(NoTenant, session.scalars, select(Visit))
                    with Session() as other:
                        self.assertIsNone(other.scalar(select(Visit).where(Visit.mrn == "orm")))
            with reeve.run_as("b"), Session() as other:
                self.assertRaises(NoTenant, other.add, visit)
                self.assertRaises(NoTenant, other.merge, visit)
            with reeve.run_as("c"), Session() as again:
                again.add(visit)
                self.assertEqual(visit.mrn, "orm")

    def test_an_engine_reuses_connections_and_gets_back_forgotten_ones(self):
        with Reeve(max_connections=1, timeout=120) as reeve, reeve.run_as("a"):
            engine, backends = create_engine(reeve), set()
            for _ in range(3):
                with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
                    backends.add(connection.scalar(text("SELECT pg_backend_pid()")))
                    with reeve.run_as("b"):
                        self.assertRaises(NoTenant, connection.execute, text("SELECT 1"))
            self.assertEqual(len(backends), 1)
            engine.connect().execute(text("SELECT 1"))
            gc.collect()
            with engine.connect() as connection:
                self.assertFalse(connection.connection.driver_connection.autocommit)

    def test_asyncio_sessions(self):
        async def main():
            async with Reeve(max_connections=2, timeout=120) as reeve:
                Session = async_sessionmaker(reeve)

                async def job(_):
                    async with Session.begin() as session:
                        streamed = await session.stream_scalars(text("SELECT current_database()"))
                        return await streamed.one() == current_tenant().id

                return await reeve.afor_each_tenant(job, concurrency=3)

        self.assertEqual(asyncio.run(main()), dict.fromkeys("abc", True))


class Django(unittest.TestCase):
    def test_the_example_serves_two_hospitals(self):
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        command = [sys.executable, "manage.py", "runserver", "--noreload", f"127.0.0.1:{port}"]
        server = start(self.addCleanup, command, work / "django.log", cwd=EXAMPLE)

        def request(host, path, body=None):
            assert server.poll() is None, (work / "django.log").read_text()
            connection = HTTPConnection("127.0.0.1", port)
            try:
                connection.request("POST" if body else "GET", path, body and json.dumps(body), {"Host": host})
                response = connection.getresponse()
                return response.status, response.read().decode()
            except ConnectionRefusedError:
                return 0, ""
            finally:
                connection.close()

        until("the server", lambda: request("localhost", "/health")[0] == 200)
        for slug in "ab":
            self.assertEqual(request(f"{slug}.example", "/visits", {"mrn": slug, "reason": "fever"})[0], 201)
        for slug in "ab":
            visit = {"mrn": slug, "reason": "fever"}
            self.assertEqual(
                json.loads(request(f"{slug}.example", "/visits")[1]), {"hospital": slug, "visits": [visit]}
            )
            self.assertEqual(json.loads(request(f"{slug}.example", "/visits.jsonl")[1]), visit)
        self.assertEqual(request("unknown.example", "/visits")[0], 404)

    def test_jobs_switch_tenants_and_never_fall_back(self):
        script = (Path(__file__).parent / "django_jobs.py").read_text()
        ran = subprocess.run([sys.executable, "-c", script], cwd=EXAMPLE, capture_output=True, text=True, check=False)
        self.assertEqual(ran.returncode, 0, ran.stderr)
        command = [sys.executable, "manage.py", "as_tenant", "c", "dumpdata", "visits", "--format", "jsonl"]
        self.assertIn('"job-0"', subprocess.check_output(command, cwd=EXAMPLE, text=True))


class Guide(guide_cases.Cases):
    fleet_log = work / "dev.log"


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


def status(port: int, host: str, path: str) -> int:
    """0 while nothing listens."""
    connection = HTTPConnection("127.0.0.1", port, timeout=120)
    try:
        connection.request("GET", path, headers={"Host": host})
        return connection.getresponse().status
    except ConnectionRefusedError:
        return 0
    finally:
        connection.close()


class Servers(unittest.TestCase):
    """Gunicorn, Uvicorn and Celery. A rotation after they have stopped would wait for a password that they kept."""

    def setUp(self) -> None:
        tests = Path(__file__).parent
        path = os.pathsep.join([os.environ["PYTHONPATH"], *map(str, (EXAMPLE, tests, tests / "fastapi_project"))])
        self.environment = {**os.environ, "PYTHONPATH": path, "DJANGO_SETTINGS_MODULE": "settings"}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, words: str) -> None:
        command = [sys.executable, "-m", *words.split()]
        self.processes[name] = start(self.addCleanup, command, work / f"{name}.log", env=self.environment)

    def logs(self) -> str:
        return "\n".join((work / f"{name}.log").read_text()[-4000:] for name in self.processes)

    def stop_and_rotate(self) -> None:
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            process.wait()
        cli("secret rotate c --timeout 120s")

    def test_requests_wait_through_a_switchover_and_none_gets_a_500(self) -> None:
        commands = {
            "gevent": "gunicorn -k gevent --no-control-socket -b 127.0.0.1:{} django.core.wsgi:get_wsgi_application()",
            "django-asgi": "uvicorn --no-access-log --port {} --factory django.core.asgi:get_asgi_application",
            "fastapi": "uvicorn --no-access-log --port {} api:app",
        }
        ports = {name: free_port() for name in commands}
        for name, command in commands.items():
            self.start(name, command.format(ports[name]))
        for name, port in ports.items():
            until(name, lambda name=name, port=port: status(port, "x", "/health") or self.processes[name].poll())
            self.assertEqual(status(port, "c.example", "/visits"), 200, self.logs())
        is_done = threading.Event()

        def load(name: str, slug: str) -> list[tuple[str, int]]:
            results = []
            while not is_done.wait(0.02):
                results.append((name, status(ports[name], f"{slug}.example", "/visits")))
            return results

        group = json.loads(cli("group ls -o json"))["groups"][0]["name"]
        with ThreadPoolExecutor(9) as threads:
            loads = [threads.submit(load, name, slug) for name in ports for slug in "bcc"]
            try:
                cli(f"group switchover {group}")
                for port in ports.values():
                    self.assertEqual(status(port, "b.example", "/visits"), 200, self.logs())
            finally:
                is_done.set()
        counts = Counter(result for one in loads for result in one.result())
        self.assertLessEqual({code for _, code in counts}, {200, 503}, self.logs())
        self.assertTrue(all(counts[name, 200] for name in ports), counts)
        self.stop_and_rotate()

    def test_celery_tasks_run_as_the_tenant_that_sent_them(self) -> None:
        path = work / "redis.sock"
        start(self.addCleanup, ["redis-server", "--port", "0", "--unixsocket", path, "--save", ""], work / "redis.log")
        until("Redis", path.exists)
        self.environment["REDIS_SOCKET"] = str(path)
        self.start("celery", "celery -A celery_jobs worker --concurrency 1 --without-mingle --without-gossip")
        command = [sys.executable, "-m", "celery_jobs"]
        sent = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        self.assertEqual(sent.returncode, 0, sent.stderr + self.logs())
        # Like Celery's, a process of `multiprocessing` exits without running `atexit`.
        child = multiprocessing.get_context("fork").Process(target=ask, args=(Reeve(timeout=120), "c"))
        child.start()
        child.join()
        self.assertEqual(child.exitcode, 0)
        self.stop_and_rotate()

    def test_gevent_must_patch_first_and_may_fork(self) -> None:
        patch, use = "from gevent import monkey; monkey.patch_all()", "import reeve; client = reeve.Reeve(timeout=120)"
        fork = """
import os, time
client.ready()
if os.fork() == 0:
    client.ready()
    time.sleep(1.5)
else:
    assert os.wait()[1] == 0 and client.health().ok
"""
        late = subprocess.run(
            [sys.executable, "-c", f"{use}\n{patch}\nclient.ready()"], capture_output=True, text=True, check=False
        )
        self.assertIn("without --preload", late.stderr)
        early = subprocess.run(
            [sys.executable, "-c", f"{patch}\n{use}{fork}"], capture_output=True, text=True, check=False
        )
        self.assertEqual((early.returncode, early.stderr), (0, ""))
