"""Binds Starlette's cookie sessions to the tenant. Their signature alone would be valid at every tenant."""

import sys
from collections.abc import Iterator, MutableMapping
from functools import cache
from importlib.util import find_spec
from typing import Any

from ._context import _scope, tenant_id_or_none
from ._probe import Finding, only_its_tenant_accepts, probe
from ._waiting import run_blocking

OWNER = "reeve_tenant"
SELECTS_TENANT = "reeve.session_selects_tenant"
BOUND = "reeve.bound_session"


class ResolverScope(dict[str, Any]):
    """Records that a resolver read the session. A route without a tenant wrote such a session, so it has no owner."""

    def __getitem__(self, key: str) -> Any:
        if key == "session":
            self[SELECTS_TENANT] = True
        return super().__getitem__(key)

    def get(self, key: str, default: Any = None) -> Any:
        try:
            return self[key]
        except KeyError:
            return default


class BoundSession:
    """ASGI middleware for inside both `SessionMiddleware` and the tenant's context. It empties a foreign session."""

    def __init__(self, app: Any) -> None:
        self.app = app

    async def __call__(self, scope: MutableMapping[str, Any], receive: Any, send: Any) -> None:
        session = scope.get("session")
        if not isinstance(session, dict) or scope.get(BOUND) is session or (tenant_id := tenant_id_or_none()) is None:
            return await self.app(scope, receive, send)  # type: ignore[no-any-return]
        scope[BOUND] = session
        # The methods of `dict` do not make Starlette send the cookie again.
        owner = dict.pop(session, OWNER, tenant_id if scope.get(SELECTS_TENANT) else None)
        if owner != tenant_id:
            dict.clear(session)

        async def bind_and_send(message: MutableMapping[str, Any]) -> None:
            if message["type"] == "http.response.start" and scope["session"]:
                dict.__setitem__(scope["session"], OWNER, tenant_id)
            await send(message)

        await self.app(scope, receive, bind_and_send)


def bind_sessions(app: Any) -> Any:
    """Covers a `SessionMiddleware` on either side of the tenant's middleware, also in a mounted application."""
    if middleware := _session_middleware():
        _bind_instances(middleware)
    return BoundSession(app)


def find() -> Iterator[Finding]:
    if "starlette.middleware.sessions" in sys.modules:
        remedy = "something has replaced SessionMiddleware or its attribute `app`; remove that patch"
        yield probe("Starlette's sessions", _is_cookie_bound, remedy)


def _session_middleware() -> Any:
    """`None` without Starlette, or without the optional library that its sessions need."""
    if "starlette" not in sys.modules or not find_spec("itsdangerous"):
        return None
    from starlette.middleware.sessions import SessionMiddleware

    return SessionMiddleware


@cache
def _bind_instances(middleware: Any) -> None:
    """A property also reaches subclasses, and the instances that exist already."""

    def inner_app(instance: Any) -> Any:
        # Outside the tenant's middleware there is no context, though a test may have a default tenant.
        return BoundSession(vars(instance)["app"]) if _scope.get() else vars(instance)["app"]

    middleware.app = property(inner_app, lambda instance, app: vars(instance).update(app=app))


def _is_cookie_bound() -> bool:
    def request(cookie: bytes) -> tuple[bool, bytes]:
        """Returns whether the request was signed in, and the cookie of its response."""
        seen, headers = [], {}

        async def sign_in(scope: Any, _: Any, send: Any) -> None:
            seen.append("user" in scope["session"])
            scope["session"]["user"] = 1
            await send({"type": "http.response.start", "status": 200, "headers": []})

        async def send(message: Any) -> None:
            headers.update(message["headers"])

        scope = {"type": "http", "headers": [(b"cookie", cookie)]}
        run_blocking(middleware(sign_in, "probe")(scope, None, send))
        return seen[0], headers[b"set-cookie"].partition(b";")[0]

    middleware = _session_middleware()
    _bind_instances(middleware)
    return only_its_tenant_accepts(lambda: request(b"")[1], lambda cookie: request(cookie)[0])
