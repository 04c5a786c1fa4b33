"""During the switch of an online move, new transactions wait and none fails. Two databases stand for the two groups."""

import asyncio
import os
import shutil
import subprocess
import tempfile
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import django
import psycopg
from django import conf
from django.db import connections, transaction
from sqlalchemy import text

from reeve import Unavailable
from reeve.sqlalchemy import sessionmaker
from reeve.testing import FakeReeve, FakeTenant

# Long enough for a call that is not held to finish.
A_WHILE = 0.3
DATABASE = "SELECT current_database()"
folder = tempfile.mkdtemp()
server = f"host={folder} port=5432"
reeve = FakeReeve([FakeTenant("a", database_url=f"{server} user=app dbname=source")], timeout=60)


def admin(*statements):
    with psycopg.connect(f"{server} user=postgres", autocommit=True) as connection:
        for statement in statements:
            connection.execute(statement)


def setUpModule():
    unittest.addModuleCleanup(shutil.rmtree, folder)
    user = "postgres" if os.geteuid() == 0 else None
    if user:
        shutil.chown(folder, user)
    pg_ctl = max(Path("/usr/lib/postgresql").glob("*/bin/pg_ctl"), default="pg_ctl")

    def control(*words):
        command = [pg_ctl, "-D", f"{folder}/data", "-l", f"{folder}/log", "--silent", *words]
        subprocess.run(command, user=user, cwd=folder, check=True, stdout=subprocess.DEVNULL)

    control("init", "-o", "--username postgres --auth trust --no-sync --encoding UTF8 --locale C")
    control("start", "-o", f"-c listen_addresses= -c fsync=off -k {folder} -p 5432")
    unittest.addModuleCleanup(control, "stop", "-m", "immediate")
    admin("CREATE ROLE app LOGIN", "CREATE DATABASE source", "CREATE DATABASE target")
    conf.settings.configure(REEVE=reeve, DATABASES={"default": {"ENGINE": "reeve.django"}}, USE_TZ=True)
    django.setup()


def change(**fields):
    """As the watch does."""
    catalog = reeve._start().source.catalog
    catalog.put(replace(catalog.all()[0], **fields))


def hold():
    change(write=None, changing_primary=True, switching=True)


def call_off():
    change(write=("fake", 0), changing_primary=False, switching=False)


def close_source():
    end = "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE datname = 'source'"
    admin("REVOKE CONNECT ON DATABASE source FROM PUBLIC", end)


def switch():
    target = f"{server} user=app dbname=target"
    change(write=("fake", 0), changing_primary=False, switching=False, placement=1, database=target)


@contextmanager
def later(*actions):
    """Runs the actions after a while, and checks that the block has waited for that."""
    has_begun = threading.Event()

    def run():
        has_begun.set()
        for action in actions:
            action()

    timer = threading.Timer(A_WHILE, run)
    timer.start()
    try:
        yield
        assert has_begun.is_set(), "the block did not wait"
    finally:
        timer.join()


def with_psycopg(query=DATABASE):
    with reeve.run_as("a"), reeve.connection() as connection:
        return connection.execute(query).fetchone()[0]


def with_asyncio():
    async def ask():
        async with reeve.run_as("a"), reeve.aconnection() as connection:
            return (await (await connection.execute(DATABASE)).fetchone())[0]

    return asyncio.run(ask())


def with_django(query=DATABASE):
    with connections["default"].cursor() as cursor:
        cursor.execute(query)
        return cursor.fetchone()[0]


class Switch(unittest.TestCase):
    def setUp(self):
        admin("GRANT CONNECT ON DATABASE source TO PUBLIC")
        self.addCleanup(reeve.close)

    def test_a_called_off_attempt_disturbs_no_connection(self):
        backend = "SELECT pg_backend_pid()"
        with reeve.run_as("a"), reeve.connection() as opened, ThreadPoolExecutor() as threads:
            opened.execute("SELECT 1")
            idle = with_psycopg(backend)
            hold()
            with later(call_off):
                self.assertEqual(threads.submit(with_psycopg, backend).result(), idle)
            self.assertEqual(opened.execute(DATABASE).fetchone(), ("source",))

    def test_code_inside_a_transaction_may_open_another(self):
        with reeve.run_as("a"), reeve.connection() as opened:
            opened.execute("SELECT 1")
            hold()
            self.assertEqual(with_psycopg(), "source")
            opened.commit()
            with later(call_off):
                with_psycopg()

    def test_new_transactions_wait_and_reach_the_target(self):
        Session = sessionmaker(reeve)
        with ThreadPoolExecutor() as threads, reeve.run_as("a"):
            for ask in (with_psycopg, with_asyncio):
                self.assertEqual(ask(), "source")
            with Session() as session:
                self.assertEqual(session.scalar(text(DATABASE)), "source")
                session.commit()
                hold()
                others = [threads.submit(ask) for ask in (with_psycopg, with_asyncio)]
                with later(close_source, switch):
                    self.assertEqual(session.scalar(text(DATABASE)), "target")
            self.assertEqual([other.result() for other in others], ["target", "target"])

    def test_a_client_that_learns_of_the_hold_late_waits_too(self):
        with_psycopg()
        close_source()
        with later(hold, switch):
            self.assertEqual(with_psycopg(), "target")

    def test_a_pause_may_outlast_the_timeout(self):
        with_psycopg()
        reeve._start().pool._timeout = A_WHILE / 6
        for ask in (with_psycopg, lambda: reeve.resolve("a")):
            hold()
            with later(call_off):
                ask()

    def test_an_election_gets_only_the_timeout(self):
        reeve._start().pool._timeout = 0.05
        change(write=None, changing_primary=True)
        began = time.monotonic()
        with self.assertRaisesRegex(Unavailable, "is changing its primary"):
            reeve.resolve("a")
        self.assertLess(time.monotonic() - began, reeve._switch_timeout)

    def test_a_pause_beyond_the_switch_timeout_fails(self):
        with reeve.run_as("a"):
            pool = reeve._start().pool
            pool._timeout, pool._switch_timeout = 0.05, 0.1
            hold()
            with self.assertRaisesRegex(Unavailable, "is switching to another group"), reeve.connection():
                pass

    def test_django_waits_between_statements_and_keeps_its_session_if_it_can(self):
        with reeve.run_as("a"):
            backend = with_django("SELECT pg_backend_pid()")
            with transaction.atomic():
                with_django()
                hold()
                self.assertEqual(with_django(), "source")
            with later(call_off):
                self.assertEqual(with_django("SELECT pg_backend_pid()"), backend)
            hold()
            with later(close_source, switch):
                self.assertEqual(with_django(), "target")

    def test_django_moves_an_atomic_block_that_has_sent_nothing(self):
        committed = []
        with reeve.run_as("a"):
            with_django()
            with transaction.atomic():
                transaction.on_commit(lambda: committed.append(with_django()))
                # The hold is learned late.
                close_source()
                with later(hold, switch):
                    first = with_django("SELECT pg_current_xact_id()::text")
                self.assertEqual(with_django("SELECT pg_current_xact_id()::text"), first)
                self.assertEqual(committed, [])
            self.assertEqual(committed, ["target"])
            self.assertTrue(connections["default"].connection.autocommit)

    def test_django_never_continues_a_transaction_that_was_ended(self):
        with reeve.run_as("a"), self.assertRaises(django.db.OperationalError), transaction.atomic():
            with_django()
            hold()
            close_source()
            switch()
            with_django()
