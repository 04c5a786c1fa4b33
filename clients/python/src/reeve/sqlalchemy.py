"""SQLAlchemy engines and sessions that use the current tenant's database."""

from collections.abc import Callable
from typing import Any

import psycopg
from psycopg.errors import Diagnostic
from sqlalchemy import Connection, Engine, NullPool, event, inspect, orm
from sqlalchemy import create_engine as _create_engine
from sqlalchemy.ext import asyncio as orm_asyncio

from . import _connection
from ._context import check_tenant, current_tenant
from ._pool import Driver, Lease
from ._probe import Finding, only_its_tenant_accepts, probe
from ._waiting import run_blocking
from .client import Reeve
from .errors import NoTenant

__all__ = ["TenantSession", "async_sessionmaker", "create_async_engine", "create_engine", "sessionmaker"]

URL = "postgresql+psycopg://"


class _Lent:
    """What SQLAlchemy holds in place of a connection: `close` returns it to the budget, and it is then unusable."""

    _lease: Lease | None

    def __init__(self, lease: Lease) -> None:
        self.__dict__.update(_lease=lease, _notice_handlers=[], tenant_id=lease.tenant_id)

    def __getattr__(self, name: str) -> Any:
        if self._lease is not None:
            return getattr(self._lease.connection, name)
        if name in ("closed", "broken"):
            return name == "closed"
        raise psycopg.OperationalError("the connection is closed")

    def __setattr__(self, name: str, value: Any) -> None:
        if self._lease is None:
            raise psycopg.OperationalError("the connection is closed")
        setattr(self._lease.connection, name, value)

    def add_notice_handler(self, handler: Callable[[Diagnostic], None]) -> None:
        self.__getattr__("add_notice_handler")(handler)
        self._notice_handlers.append(handler)

    def _take_lease(self) -> Lease | None:
        lease, self.__dict__["_lease"] = self._lease, None
        for handler in self._notice_handlers if lease else ():
            lease.connection.remove_notice_handler(handler)  # type: ignore[union-attr]
        return lease


class _LentSync(_Lent):
    def close(self) -> None:
        if lease := self._take_lease():
            lease.rollback_and_release()


class _LentAsync(_Lent):
    async def close(self) -> None:
        if lease := self._take_lease():
            await lease.arollback_and_release()


def create_engine(reeve: Reeve, *, read: bool = False, **options: Any) -> Engine:
    """One engine for all tenants. Each connection belongs to the tenant that was current when it was opened."""
    driver = Driver.sync(object(), _connection.Connection)

    def connect() -> _Lent:
        return _LentSync(run_blocking(reeve._borrow(read, driver)))

    return _guarded(_create_engine(URL, creator=connect, poolclass=NullPool, use_native_hstore=False, **options))


def create_async_engine(reeve: Reeve, *, read: bool = False, **options: Any) -> orm_asyncio.AsyncEngine:
    kind = object()

    async def connect() -> _Lent:
        return _LentAsync(await reeve._borrow(read, Driver.asynchronous(kind, _connection.AsyncConnection)))

    engine = orm_asyncio.create_async_engine(
        URL, async_creator=connect, poolclass=NullPool, use_native_hstore=False, **options
    )
    _guarded(engine.sync_engine)
    return engine


def _guarded(engine: Engine) -> Engine:
    @event.listens_for(engine, "before_cursor_execute")
    def check(connection: Connection, *_: Any) -> None:
        lent: Any = connection.connection.driver_connection
        check_tenant(lent.tenant_id, "this connection")

    return engine


class TenantSession(orm.Session):
    """Belongs to the tenant that was current when it was made, because it caches rows by primary key."""

    def __init__(self, *args: Any, **options: Any) -> None:
        self._tenant_id = current_tenant().id
        super().__init__(*args, **options)

    def get_bind(self, *args: Any, **options: Any) -> Engine | Connection:
        check_tenant(self._tenant_id, "this session")
        return super().get_bind(*args, **options)

    def get(self, *args: Any, **options: Any) -> Any:
        check_tenant(self._tenant_id, "this session")
        return super().get(*args, **options)

    def merge(self, instance: Any, *args: Any, **options: Any) -> Any:
        _check_owner(self, instance)
        return super().merge(instance, *args, **options)


@event.listens_for(TenantSession, "loaded_as_persistent")
@event.listens_for(TenantSession, "pending_to_persistent")
def _mark(session: TenantSession, instance: Any) -> None:
    inspect(instance).info["reeve_tenant"] = session._tenant_id


@event.listens_for(TenantSession, "before_attach")
def _check_owner(session: TenantSession, instance: Any) -> None:
    """Its primary key would name an unrelated row here."""
    state = inspect(instance)
    if state.has_identity and state.info.get("reeve_tenant", session._tenant_id) != session._tenant_id:
        raise NoTenant(f"this {type(instance).__name__} was loaded as another tenant; create a new one to copy it")


def sessionmaker(reeve: Reeve, *, read: bool = False, **options: Any) -> "orm.sessionmaker[TenantSession]":
    return orm.sessionmaker(create_engine(reeve, read=read), class_=TenantSession, **options)


def async_sessionmaker(
    reeve: Reeve, *, read: bool = False, **options: Any
) -> "orm_asyncio.async_sessionmaker[orm_asyncio.AsyncSession]":
    engine = create_async_engine(reeve, read=read)
    return orm_asyncio.async_sessionmaker(engine, sync_session_class=TenantSession, **options)


def _find() -> Finding:
    def holds() -> bool:
        return only_its_tenant_accepts(sessionmaker(Reeve()), lambda session: session.get_bind(), NoTenant)

    return probe("SQLAlchemy's sessions", holds, "something has replaced TenantSession.get_bind; remove that patch")
