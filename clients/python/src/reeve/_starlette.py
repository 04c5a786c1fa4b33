"""Binds Starlette's cookie sessions to the tenant. Their signature alone would be valid at every tenant."""

from collections.abc import MutableMapping
from typing import Any

from ._context import tenant_id_or_none

OWNER = "reeve_tenant"
SELECTS_TENANT = "reeve.session_selects_tenant"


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
        if not isinstance(session, dict) or (tenant_id := tenant_id_or_none()) is None:
            return await self.app(scope, receive, send)  # type: ignore[no-any-return]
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
    """Covers a `SessionMiddleware` on either side of the tenant's middleware."""
    inner = app
    # The limit is for proxies and mocks, which have every attribute.
    for _ in range(100):
        if _is_session_middleware(type(inner)):
            inner.app = BoundSession(inner.app)
            return app
        # A whole Starlette application builds its middleware on its first call.
        listed = getattr(inner, "user_middleware", None)
        for index, middleware in enumerate(listed) if isinstance(listed, list) else ():
            if _is_session_middleware(middleware.cls):
                inner.user_middleware.insert(index + 1, type(middleware)(BoundSession))
                inner.middleware_stack = None
                return app
        inner = getattr(inner, "app", None)
    return BoundSession(app)


def _is_session_middleware(kind: Any) -> bool:
    names = (f"{base.__module__}.{base.__name__}" for base in getattr(kind, "__mro__", ()))
    return "starlette.middleware.sessions.SessionMiddleware" in names
