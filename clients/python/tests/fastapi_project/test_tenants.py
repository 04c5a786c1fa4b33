"""FastAPI with two tenants. test_kit.py runs it with pytest."""

import asyncio
from typing import Any

import api
import httpx
import pytest

from reeve.testing import Leak, LeakTest, MarkedTenant


async def send(host: str, path: str, method: str = "GET", **query: Any) -> httpx.Response:
    async with httpx.AsyncClient(transport=httpx.ASGITransport(api.app), base_url=f"http://{host}") as client:
        return await client.request(method, path, params=query)


async def plant(tenant: MarkedTenant) -> None:
    await api.query("INSERT INTO visits_visit (mrn, reason) VALUES ('', %s) RETURNING id", tenant.mark)


def test_an_existing_test_runs_under_the_default_tenant() -> None:
    assert asyncio.run(send("testserver", "/visits")).json() == []
    assert asyncio.run(api.query("SELECT 1")) == [(1,)]


def test_more_sync_requests_than_threads_and_connections_are_served() -> None:
    async def main() -> list[httpx.Response]:
        return await asyncio.wait_for(asyncio.gather(*(send("testserver", "/visits") for _ in range(120))), 50)

    assert {response.status_code for response in asyncio.run(main())} == {200}


def test_a_lost_connection_is_a_503() -> None:
    response = asyncio.run(send("testserver", "/lost"))
    assert (response.status_code, response.json()["reason"]) == (503, "DATABASE_UNAVAILABLE")


def test_the_kit_finds_a_shared_queue_and_a_shared_topic_and_accepts_the_remedies(leak_test: LeakTest) -> None:
    async def write(tenant: MarkedTenant, bind: bool) -> None:
        (await send(tenant.host, "/queued", "POST", reason=tenant.mark, bind=bind)).raise_for_status()

    async def main() -> None:
        api.app.state.queue = api.Queue()
        await leak_test.aplant(plant)
        await leak_test.acheck(
            lambda tenant: send(tenant.host, "/visits"),
            lambda tenant: send(tenant.host, "/news", topic=tenant.id),
            lambda tenant: write(tenant, bind=True),
            rounds=1,
        )
        with pytest.raises(Leak, match="returned the mark"):
            await leak_test.acheck(lambda tenant: send(tenant.host, "/news", topic="news"))
        with pytest.raises(Leak, match="was written to the table public.visits_visit of first"):
            await leak_test.acheck(lambda tenant: write(tenant, bind=False), rounds=1)

    asyncio.run(main())
