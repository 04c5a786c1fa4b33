"""Celery tasks for the Django example. test_fleet.py starts a worker for them, and then runs this file to send some."""

import os
import unittest
from typing import Any

import django
from celery import Celery, chord
from celery.exceptions import WorkerLostError
from django.db import connection

import reeve.celery
from reeve import NoTenant, TenantNotFound, Unavailable
from reeve.django import get_reeve

SOCKET = os.environ["REDIS_SOCKET"]
app = Celery("celery_jobs", broker=f"redis+socket://{SOCKET}", backend=f"redis+socket://{SOCKET}")
reeve.celery.install(app)


@app.task(name="database")
def database(earlier: Any = ()) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_database()")
        return [*earlier, cursor.fetchone()[0]]


@app.task(name="retried", bind=True)
def retried(self: Any) -> list[Any]:
    if not self.request.retries:
        raise self.retry(countdown=0)
    return database([self.request.retries])


@app.task(name="without_queries")
def without_queries() -> str:
    return "ran"


@app.task(name="crash")
def crash() -> None:
    get_reeve().close()
    os._exit(1)


def fail_once() -> None:
    """The first task for `late` finds it unavailable, as during a move."""
    run_as, errors = get_reeve().run_as, [Unavailable("being moved")]

    def late_run_as(name: str) -> Any:
        if name == "late" and errors:
            raise errors.pop()
        return run_as("a" if name == "late" else name)

    get_reeve().run_as = late_run_as
    reeve.celery.RETRY_PAUSE = 0


def send() -> None:
    check, expected = unittest.TestCase(), []
    # The worker's main process starts its own client to report this, and forks the next process from it.
    with get_reeve().run_as("b"):
        for _ in range(2):
            check.assertRaises(WorkerLostError, crash.delay().get, 120)
    for slug in "bcbc":
        with get_reeve().run_as(slug) as tenant:
            own = tenant.id
            expected += [
                (database.delay(), [own]),
                ((database.s() | database.s()).delay(), [own, own]),
                (chord([database.s(), database.s()])(database.s()), [[own], [own], own]),
                (retried.delay(), [1, own]),
            ]
    late = retried.apply_async(headers={reeve.celery.HEADER: "late"})
    for result, value in [*expected, (late, [1, get_reeve().resolve("a").id])]:
        check.assertEqual(result.get(120), value)
    check.assertRaises(NoTenant, database.delay().get, 120)
    check.assertEqual(without_queries.delay().get(120), "ran")
    check.assertRaises(TenantNotFound, without_queries.apply_async(headers={reeve.celery.HEADER: "gone"}).get, 120)


if __name__ == "__main__":
    django.setup()
    send()
else:
    fail_once()
