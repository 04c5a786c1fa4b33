"""A FastAPI application with the table of the Django example, and with mistakes that the leak test must find."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Annotated, Any

import psycopg
from fastapi import Depends, FastAPI

from reeve import Reeve, bind_tenant
from reeve.asgi import TenantMiddleware

reeve = Reeve(max_connections_per_tenant=4, timeout=60)
app = FastAPI()
app.add_middleware(TenantMiddleware, reeve=reeve, exclude=["/health"])


def connect() -> Iterator[psycopg.Connection[Any]]:
    with reeve.connection() as connection:
        yield connection


async def query(statement: str, *values: str) -> list[Any]:
    async with reeve.aconnection() as connection:
        return await (await connection.execute(statement, values)).fetchall()


@app.get("/health")
def health() -> str:
    return "ok"


@app.get("/visits")
def visits(connection: Annotated[psycopg.Connection[Any], Depends(connect, scope="function")]) -> list[Any]:
    return connection.execute("SELECT mrn, reason FROM visits_visit").fetchall()


@app.get("/lost")
async def lost() -> None:
    await query("SELECT pg_terminate_backend(pg_backend_pid())")


class Queue:
    """Its worker is started by the first request, and keeps that request's tenant."""

    def __init__(self) -> None:
        self._jobs: asyncio.Queue[Callable[[], Awaitable[object]]] = asyncio.Queue()
        self._worker: asyncio.Task[None] | None = None

    async def run(self, job: Callable[[], Awaitable[object]]) -> None:
        self._worker = self._worker or asyncio.create_task(self._work())
        await self._jobs.put(job)
        await self._jobs.join()

    async def _work(self) -> None:
        while job := await self._jobs.get():
            try:
                await job()
            finally:
                self._jobs.task_done()


@app.post("/queued")
async def queued(reason: str, bind: bool) -> None:
    async def insert() -> None:
        await query("INSERT INTO visits_visit (mrn, reason) VALUES ('', %s) RETURNING id", reason)

    await app.state.queue.run(bind_tenant(insert) if bind else insert)


subscribers: dict[str, list[asyncio.Queue[Any]]] = {}


@app.get("/news")
async def news(topic: str) -> list[Any]:
    """Subscribes, publishes, and returns what has arrived by then."""
    inbox: asyncio.Queue[Any] = asyncio.Queue()
    subscribers.setdefault(topic, []).append(inbox)
    rows = await query("SELECT reason FROM visits_visit")
    for subscriber in subscribers[topic]:
        subscriber.put_nowait(rows)
    subscribers[topic].remove(inbox)
    return [inbox.get_nowait() for _ in range(inbox.qsize())]
