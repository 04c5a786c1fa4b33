"""The user that PostgreSQL sees in `application_name`, with psycopg, SQLAlchemy and ASGI on few connections."""

import asyncio
import hashlib
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated, Any

import psycopg
import pytest
from fastapi import Depends, FastAPI, Request
from fastapi.responses import StreamingResponse
from fastapi.testclient import TestClient
from sqlalchemy import text

from reeve import Reeve, UserId, bind_tenant, run_as_user
from reeve.asgi import TenantMiddleware
from reeve.sqlalchemy import async_sessionmaker, sessionmaker
from reeve.testing import FakeReeve, FakeTenant

NAME = "SELECT current_setting('application_name')"
USERS = ["ann", None, "bob", "ann", "cam", None, None, "bob"] * 3
EXPECTED = [f"user:{user}" if user else "service" for user in USERS]


@pytest.fixture
def reeve() -> Iterator[Reeve]:
    url = os.environ["REEVE_TEST_DATABASE_URL"] + " application_name=service"
    tenant = FakeTenant("a", domains=["a.example"], database_url=url)
    with FakeReeve([tenant], max_connections_per_tenant=2, timeout=60) as client, client.run_as("a"):
        yield client


def name_on(connection: psycopg.Connection[Any]) -> str:
    return str(connection.execute(NAME).fetchall()[0][0])


def name(reeve: Reeve) -> str:
    with reeve.connection() as connection:
        return name_on(connection)


def test_threads_have_their_own_user_or_none(reeve: Reeve) -> None:
    sessions = sessionmaker(reeve)

    def job(user: str | None) -> tuple[str, str]:
        with reeve.run_as("a"), run_as_user(user):
            with sessions() as session:
                first = session.scalar(text(NAME))
            return first, name(reeve)

    with ThreadPoolExecutor(6) as threads:
        assert list(threads.map(job, USERS)) == list(zip(EXPECTED, EXPECTED))


def test_tasks_have_their_own_user_or_none(reeve: Reeve) -> None:
    sessions = async_sessionmaker(reeve)

    async def job(user: str | None) -> tuple[str, str]:
        with run_as_user(user):
            async with sessions() as session:
                first = await session.scalar(text(NAME))
            async with reeve.aconnection() as connection, connection.transaction():
                await connection.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
                return first, (await (await connection.execute(NAME)).fetchall())[0][0]

    async def jobs() -> list[tuple[str, str]]:
        return await asyncio.gather(*map(job, USERS))

    assert asyncio.run(jobs()) == list(zip(EXPECTED, EXPECTED))


def test_a_held_connection_follows_its_user_through_rollbacks_and_the_applications_set(reeve: Reeve) -> None:
    with reeve.connection() as connection:
        with run_as_user("ann"):
            connection.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
        with run_as_user("bob"):
            assert name_on(connection) == "user:bob"
            with pytest.raises(psycopg.errors.DivisionByZero):
                connection.execute("SELECT 1 / 0")
            connection.execute("ROLLBACK")
            assert name_on(connection) == "user:bob"
            connection.execute("SET application_name = 'user:ann'")
            assert name_on(connection) == "user:bob"
        assert name_on(connection) == "service"


def test_every_kind_of_cursor_names_the_user(reeve: Reeve) -> None:
    with reeve.connection() as connection, connection.cursor() as cursor:
        with run_as_user("many"):
            cursor.executemany(NAME, [()], returning=True)
            assert cursor.fetchall() == [("user:many",)]
        with run_as_user("stream"):
            assert list(cursor.stream(NAME)) == [("user:stream",)]
        with run_as_user("copy"), cursor.copy(f"COPY ({NAME}) TO STDOUT") as copy:
            assert list(copy.rows()) == [("user:copy",)]
        with run_as_user("named"), connection.cursor("named") as named:
            assert named.execute(NAME).fetchall() == [("user:named",)]
        with connection.pipeline():
            cursors = []
            for user in USERS:
                with run_as_user(user):
                    cursors.append(connection.execute(NAME))
        assert [each.fetchall()[0][0] for each in cursors] == EXPECTED


def test_only_a_change_of_user_costs_a_round_trip(reeve: Reeve) -> None:
    statements: list[str] = []
    with reeve.connection() as connection:
        connection.autocommit = True
        connection.add_notice_handler(lambda notice: statements.append(notice.message_primary or ""))
        connection.execute("SET log_statement = 'all'; SET client_min_messages = log")
        costs = []
        for user in (None, "ann", "ann", "bob", None, None):
            statements.clear()
            with run_as_user(user):
                name_on(connection)
            costs.append(len(statements))
    assert costs == [1, 2, 1, 2, 2, 1]


def digest(user: str) -> str:
    return hashlib.sha256(user.encode()).hexdigest()[:32]


SHORTENED = "x" * 25 + "~" + digest("x" * 59)


@pytest.mark.parametrize(
    ("user", "expected"),
    [
        (0, "user:0"),
        ("o'neil; --\\ễ\0", "user:o'neil%3B%20--%5C%E1%BB%85%00"),
        ("x" * 58, "user:" + "x" * 58),
        ("x" * 59, "user:" + SHORTENED),
        (SHORTENED, "user:" + "x" * 25 + "~" + digest(SHORTENED)),
        ("ễ" * 9, "user:%E1%BB%85%E1%BB%85~" + digest("ễ" * 9)),
        ("", "service"),
        ("\ud800", "service"),
    ],
    ids=range(8),
)
def test_any_id_is_encoded_or_shortened(reeve: Reeve, user: UserId, expected: str) -> None:
    with run_as_user(user):
        assert name(reeve) == expected


def test_bind_tenant_keeps_the_user_and_run_as_drops_it(reeve: Reeve) -> None:
    with run_as_user("ann"):
        bound = bind_tenant(name)
        assert name(reeve) == "user:ann"
        with reeve.run_as("a"):
            assert name(reeve) == "service"
    with run_as_user("bob"):
        assert bound(reeve) == "user:ann"


def test_a_request_has_its_user_from_authentication_until_its_end(reeve: Reeve) -> None:
    app = FastAPI()
    app.add_middleware(TenantMiddleware, reeve=reeve, audit_user=lambda scope: scope["state"]["user_id"])
    later = []

    def connect(request: Request) -> Iterator[psycopg.Connection[Any]]:
        with reeve.connection() as connection:
            assert name_on(connection) == "service"
            if "x-user" in request.headers:
                request.state.user_id = request.headers["x-user"]
            yield connection

    @app.get("/")
    def read(connection: Annotated[psycopg.Connection[Any], Depends(connect, scope="function")]) -> str:
        later.append(bind_tenant(name))
        return name_on(connection)

    @app.get("/stream")
    def stream(request: Request) -> StreamingResponse:
        def chunks() -> Iterator[str]:
            with run_as_user("bob"):
                yield name(reeve) + " "
                yield name(reeve)

        request.state.user_id = "ann"
        return StreamingResponse(chunks())

    client = TestClient(app, base_url="http://a.example")
    with ThreadPoolExecutor(6) as threads:
        replies = threads.map(lambda user: client.get("/", headers={"x-user": user} if user else {}).json(), USERS)
        assert list(replies) == EXPECTED
    assert {job(reeve) for job in later} == {"service"}
    assert client.get("/stream").text == "user:bob service"
