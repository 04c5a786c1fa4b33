"""ASGI middleware, for FastAPI, Starlette, Litestar and Quart."""

import logging
from collections.abc import Awaitable, Callable, Collection, MutableMapping
from typing import Any

from ._context import enter
from ._routing import Request
from ._waiting import suspending
from .client import Reeve
from .errors import ReeveError

Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Message, Receive, Send], Awaitable[None]]

log = logging.getLogger("reeve")


class TenantMiddleware:
    """Runs each request and WebSocket as its tenant. Requests for the paths in `exclude` have none."""

    def __init__(self, app: App, reeve: Reeve, exclude: Collection[str] = ()) -> None:
        self._app = app
        self._reeve = reeve
        self._exclude = frozenset([exclude] if isinstance(exclude, str) else exclude)

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        if scope["type"] not in ("http", "websocket") or scope["path"] in self._exclude:
            return await self._app(scope, receive, send)
        has_responded = False

        async def note_and_send(message: Message) -> None:
            nonlocal has_responded
            has_responded = True
            await send(message)

        try:
            with enter(await self._reeve._route(_request(scope), suspending)):
                await self._app(scope, receive, note_and_send)
        except ReeveError as error:
            # A 500 is a bug or a wrong setting, which the server should report with its traceback.
            if has_responded or error.status == 500:
                raise
            log.log(logging.WARNING if error.status == 503 else logging.DEBUG, "%s", error)
            await _refuse(scope, send, error)


def _request(scope: Message) -> Request:
    def headers(name: str) -> list[str]:
        wanted = name.encode()
        return [value.decode(errors="replace") for key, value in scope["headers"] if key.lower() == wanted]

    return Request(headers, (scope.get("client") or [None])[0])


async def _refuse(scope: Message, send: Send, error: ReeveError) -> None:
    if scope["type"] == "websocket":
        return await send({"type": "websocket.close", "code": 1013 if error.status == 503 else 1008})
    headers, body = error.response()
    pairs = [(name.encode(), value.encode()) for name, value in {**headers, "content-length": str(len(body))}.items()]
    await send({"type": "http.response.start", "status": error.status, "headers": pairs})
    await send({"type": "http.response.body", "body": body})
