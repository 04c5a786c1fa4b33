"""Finds leaks between tenants in an application: it plants a mark in each of two, and looks for it in the other."""

import asyncio
import secrets
import sys
import threading
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import Any

from psycopg import sql

from ._context import RequestContext, use_default
from .client import Reeve

TABLES = """
    SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE (relkind = 'r' OR relkind = 'm' AND relispopulated) AND nspname !~ '^(pg_|information_schema$)'
        AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
"""


class Leak(AssertionError):
    """One tenant's mark reached the other."""


@dataclass(frozen=True)
class MarkedTenant:
    id: str
    slug: str
    host: str
    """Its first domain, or empty."""
    mark: str
    """A word of 16 lower-case letters and digits, which only this tenant may see."""
    planted: Any = None
    """What the function given to `plant` returned, such as a row's id or a login."""


Step = Callable[[MarkedTenant], Any]
AsyncStep = Callable[[MarkedTenant], Awaitable[Any]]


class LeakTest:
    """Tests two tenants that may be written to. The pytest fixture `leak_test` creates them.

    A request is a function that gets a `MarkedTenant`, calls the application as that tenant's user, and returns the
    response, or anything that holds responses or messages. One that only writes returns `None`.
    """

    def __init__(self, reeve: Reeve, first: str, second: str) -> None:
        self._reeve = reeve
        self.tenants = [self._marked(name) for name in (first, second)]
        if self.tenants[0].id == self.tenants[1].id:
            raise ValueError(f"a leak test needs two tenants, but {first} and {second} are the same one")

    def plant(self, write: Step) -> None:
        """Runs `write` as each tenant. It stores `tenant.mark` where the requests will read it."""

        def write_as(tenant: MarkedTenant) -> Any:
            with self._reeve.run_as(tenant.id):
                return write(tenant)

        self.tenants = [replace(tenant, planted=_run([(write_as, tenant)])[0]) for tenant in self.tenants]

    def check(self, *requests: Step, rounds: int = 5) -> None:
        """Sends the requests in turns, then interleaved. Raises `Leak` for a foreign mark in a response or table."""
        if not requests or rounds < 1:
            raise ValueError("check needs at least one request and one round")
        first, second = self.tenants
        batches = [[(request, tenant)] for request in requests for tenant in (first, second, second, first)]
        # Each request runs at the same time as itself, and as the next one.
        for request, following in list(zip(requests, [*requests[1:], requests[0]])) * rounds:
            batches.append([(one, tenant) for one in (request, following) for tenant in (first, second)] * 2)
        seen: set[tuple[Step, str]] = set()
        unseen: dict[tuple[Step, str], str] = {}
        for batch in batches:
            for (request, tenant), text in zip(batch, _run([(_reading(one), tenant) for one, tenant in batch])):
                self._check_text(text, self._other(tenant), f"{_name(request)}, sent as {tenant.slug},")
                if text is None or tenant.mark in text:
                    seen.add((request, tenant.slug))
                else:
                    unseen[request, tenant.slug] = text
        stored = [self._check_tables(tenant) for tenant in self.tenants]
        for (request, slug), text in unseen.items():
            if (request, slug) not in seen:
                raise AssertionError(
                    f"{_name(request)} never returned the mark of its own tenant {slug}, so it proves nothing. "
                    f"Plant the mark where it reads, or return None if it only writes. It returned: {text[:500]}"
                )
        if not all(stored):
            raise AssertionError("a tenant's database lacks its own mark, so the test proves nothing; call plant first")

    def check_login(self, request: Step) -> None:
        """Sends `request` to one tenant with the other's `planted` login. Raises `Leak` if that is accepted."""
        for tenant in self.tenants:
            other = self._other(tenant)
            (own,) = _run([(_reading(request), tenant)])
            if tenant.mark not in (own or ""):
                raise AssertionError(f"{_name(request)} must return the mark at its own tenant, but gave: {own!s:.500}")
            (crossed,) = _run([(_reading(request), replace(other, mark=tenant.mark, planted=tenant.planted))])
            self._check_text(crossed, other, f"{_name(request)}, sent to {other.slug} with the login of {tenant.slug},")

    async def aplant(self, write: AsyncStep) -> None:
        await asyncio.to_thread(self.plant, _on_this_loop(write))

    async def acheck(self, *requests: AsyncStep, rounds: int = 5) -> None:
        await asyncio.to_thread(self.check, *map(_on_this_loop, requests), rounds=rounds)

    async def acheck_login(self, request: AsyncStep) -> None:
        await asyncio.to_thread(self.check_login, _on_this_loop(request))

    def _marked(self, name: str) -> MarkedTenant:
        tenant = self._reeve.resolve(name)
        resolution = self._reeve._start().source.catalog.by_id(tenant.id)
        domains = sorted(claim.key for claim in (resolution.claims if resolution else ()) if claim.kind == "domain")
        return MarkedTenant(tenant.id, tenant.slug, domains[0] if domains else "", f"mark{secrets.token_hex(6)}")

    def _other(self, tenant: MarkedTenant) -> MarkedTenant:
        return next(other for other in self.tenants if other.id != tenant.id)

    def _check_text(self, text: str | None, owner: MarkedTenant, what: str) -> None:
        if text and (at := text.find(owner.mark)) >= 0:
            raise Leak(f"{what} returned the mark of {owner.slug}: {text[max(at - 80, 0) : at + 80]}")

    def _check_tables(self, tenant: MarkedTenant) -> bool:
        """Returns whether the tenant's own mark is stored."""
        other, has_own = self._other(tenant), False
        query = sql.SQL("SELECT bool_or(t.*::text ILIKE %s), bool_or(t.*::text ILIKE %s) FROM {} t")
        with self._reeve.run_as(tenant.id), self._reeve.connection() as connection:
            for table in connection.execute(TABLES).fetchall():
                marks = (f"%{tenant.mark}%", f"%{other.mark}%")
                ((own, foreign),) = connection.execute(query.format(sql.Identifier(*table)), marks).fetchall()
                if foreign:
                    raise Leak(f"the mark of {other.slug} was written to the table {'.'.join(table)} of {tenant.slug}")
                has_own = has_own or bool(own)
        return has_own


def _run(batch: Sequence[tuple[Step, MarkedTenant]]) -> list[Any]:
    """Starts the steps together, each in a thread without a tenant. A default tenant would hide a lost context."""
    barrier = threading.Barrier(len(batch))

    def run(step: Step, tenant: MarkedTenant) -> Any:
        barrier.wait()
        try:
            with RequestContext(None):
                return step(tenant)
        except Exception as error:
            error.add_note(f"in the leak test, as tenant {tenant.slug}")
            raise
        finally:
            _close_django_connections()

    with use_default(None), ThreadPoolExecutor(len(batch)) as threads:
        return [future.result() for future in [threads.submit(run, *pair) for pair in batch]]


def _close_django_connections() -> None:
    """Django's test client leaves them open."""
    if "django.db" in sys.modules and sys.modules["django.conf"].settings.configured:
        sys.modules["django.db"].connections.close_all()


def _on_this_loop(step: AsyncStep) -> Step:
    loop = asyncio.get_running_loop()

    async def wait(tenant: MarkedTenant) -> Any:
        return await step(tenant)

    def call(tenant: MarkedTenant) -> Any:
        return asyncio.run_coroutine_threadsafe(wait(tenant), loop).result()

    call.__dict__["__wrapped__"] = step
    return call


def _name(request: Any) -> str:
    request = getattr(request, "__wrapped__", request)
    code = getattr(request, "__code__", None)
    return f"the request {code.co_name} at line {code.co_firstlineno}" if code else f"the request {request!r}"


def _reading(request: Step) -> Step:
    def read(tenant: MarkedTenant) -> str | None:
        response = request(tenant)
        return None if response is None else _text(response).lower()

    return read


def _text(value: Any) -> str:
    """Reads the responses of Django, httpx and requests, with their headers."""
    if asyncio.iscoroutine(value):
        value.close()
        raise TypeError("this request is async; use `await leak_test.acheck(…)`")
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    if isinstance(value, dict):
        return _text(list(value.items()))
    if isinstance(value, list | tuple | set):
        return " ".join(map(_text, value))
    if hasattr(value, "status_code"):
        body = b"".join(value) if getattr(value, "streaming", False) else value.content
        return f"{value.status_code} {_text(body)} {_text(dict(value.headers))} {getattr(value, 'cookies', '')}"
    return str(value)
