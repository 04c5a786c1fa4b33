"""Changes to Django's request handlers that a middleware cannot make."""

import sys
from functools import partial, update_wrapper
from typing import Any

from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.base import BaseHandler
from django.core.signals import got_request_exception
from django.db import connections

from .._context import tenant_id_or_none
from .._failures import refusal
from ..asgi import run_lifespan
from ._client import get_reeve, is_per_tenant


def install() -> None:
    _skip_transactions_without_tenant()
    _close_at_shutdown()
    got_request_exception.connect(_note_refusal)


def _skip_transactions_without_tenant() -> None:
    """ATOMIC_REQUESTS would connect before the view of an excluded path."""
    make_atomic = BaseHandler.make_view_atomic

    def make_view_atomic(handler: BaseHandler, view: Any) -> Any:
        if tenant_id_or_none() is None:
            view = update_wrapper(partial(view), view)
            view._non_atomic_requests = {
                *getattr(view, "_non_atomic_requests", ()),
                *filter(is_per_tenant, connections),
            }
        return make_atomic(handler, view)

    BaseHandler.make_view_atomic = make_view_atomic  # type: ignore[method-assign, assignment]


def _close_at_shutdown() -> None:
    serve: Any = ASGIHandler.__call__

    async def call(handler: ASGIHandler, scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "lifespan":
            return await run_lifespan(partial(serve, handler), get_reeve(), scope, receive, send)
        await serve(handler, scope, receive, send)

    ASGIHandler.__call__ = call  # type: ignore[method-assign, assignment]


def _note_refusal(request: Any = None, **_: Any) -> None:
    """Django turns an exception in an inner middleware into a 500 before the tenant's middleware can see it."""
    if request is not None:
        request._reeve_refusal = refusal(sys.exception())
