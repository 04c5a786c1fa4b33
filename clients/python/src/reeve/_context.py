"""The tenant that the running code belongs to."""

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

from .errors import NoTenant


@dataclass(frozen=True, slots=True)
class Tenant:
    id: str
    slug: str
    region: str = field(compare=False)
    schema_version: int = field(compare=False)
    settings: Mapping[str, bool | int | str] = field(compare=False)


@dataclass(slots=True)
class Scope:
    tenant: Tenant
    thread: int | None
    on_exit: set[Callable[[], None]] = field(default_factory=set)


_scope: ContextVar[Scope | None] = ContextVar("reeve_scope", default=None)


def current_tenant() -> Tenant:
    """The tenant of the running request or `run_as` block. There is no default: without one it raises `NoTenant`."""
    scope = _scope.get()
    if scope is None:
        raise NoTenant("this code runs outside a tenant's context; add the middleware, or use `with reeve.run_as(…)`")
    return scope.tenant


def tenant_id_or_none() -> str | None:
    scope = _scope.get()
    return scope.tenant.id if scope else None


def check_tenant(tenant_id: str, what: str) -> None:
    if current_tenant().id != tenant_id:
        raise NoTenant(f"{what} belongs to another tenant than {current_tenant().slug}; open a new one")


def call_on_exit(callback: Callable[[], None]) -> None:
    """Runs `callback` when the current context ends. Does nothing if another thread entered that context."""
    scope = _scope.get()
    if scope is not None and scope.thread == threading.get_ident():
        scope.on_exit.add(callback)


@contextmanager
def enter(tenant: Tenant, *, keep_connections: bool = False) -> Iterator[Tenant]:
    """`keep_connections`: the framework closes them when the request has ended, so `call_on_exit` does nothing."""
    scope = Scope(tenant, None if keep_connections else threading.get_ident())
    token = _scope.set(scope)
    try:
        yield tenant
    finally:
        _scope.reset(token)
        for callback in scope.on_exit:
            callback()
