"""Binds Starlette's cookie sessions to the tenant. Their signature alone would be valid at every tenant."""

from collections.abc import MutableMapping
from typing import Any

from ._context import tenant_id_or_none

OWNER = "reeve_tenant"


class BoundSession:
    """ASGI middleware for inside both `SessionMiddleware` and the tenant's context. It empties a foreign session."""

    def __init__(self, app: Any, accept_unbound: bool = False) -> None:
        self.app = app
        self._accept_unbound = accept_unbound

    async def __call__(self, scope: MutableMapping[str, Any], receive: Any, send: Any) -> None:
        session = scope.get("session")
        if not isinstance(session, dict) or (tenant_id := tenant_id_or_none()) is None:
            return await self.app(scope, receive, send)  # type: ignore[no-any-return]
        # The methods of `dict` do not make Starlette send the cookie again.
        owner = dict.pop(session, OWNER, tenant_id if self._accept_unbound else None)
        if owner != tenant_id:
            dict.clear(session)

        async def bind_and_send(message: MutableMapping[str, Any]) -> None:
            if message["type"] == "http.response.start" and scope["session"]:
                dict.__setitem__(scope["session"], OWNER, tenant_id)
            await send(message)

        await self.app(scope, receive, bind_and_send)


def bind_sessions(app: Any, has_resolver: bool) -> Any:
    """Covers a `SessionMiddleware` on either side of the tenant's middleware.

    A resolver may read the tenant from an outer one's session, which a route without a tenant has written.
    """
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
    return BoundSession(app, has_resolver)


def _is_session_middleware(kind: Any) -> bool:
    names = (f"{base.__module__}.{base.__name__}" for base in getattr(kind, "__mro__", ()))
    return "starlette.middleware.sessions.SessionMiddleware" in names
