"""Runs each Django request as its tenant."""

import logging
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

from asgiref.sync import iscoroutinefunction, markcoroutinefunction
from django.conf import settings
from django.http import HttpRequest, HttpResponse, StreamingHttpResponse

from .._context import Tenant, enter
from .._routing import Request
from .._waiting import blocking, run_blocking, suspending
from ..errors import ReeveError
from ._client import get_reeve

log = logging.getLogger("reeve")


class TenantMiddleware:
    """List it before any middleware that queries. It sets `request.tenant`, except for paths in REEVE_EXCLUDE."""

    sync_capable = True
    async_capable = True

    def __init__(self, get_response: Callable[[HttpRequest], Any]) -> None:
        self._get_response = get_response
        self._is_async = iscoroutinefunction(get_response)
        if self._is_async:
            markcoroutinefunction(self)

    def __call__(self, request: HttpRequest) -> Any:
        if request.path_info in list(getattr(settings, "REEVE_EXCLUDE", ())):
            return self._get_response(request)
        if self._is_async:
            return self._call_async(request)
        try:
            tenant = run_blocking(get_reeve()._route(_request(request), blocking))
        except ReeveError as error:
            return _refuse(error)
        request.tenant = tenant  # type: ignore[attr-defined]
        with enter(tenant, keep_connections=True):
            return _keep_tenant(self._get_response(request), tenant)

    async def _call_async(self, request: HttpRequest) -> Any:
        try:
            tenant = await get_reeve()._route(_request(request), suspending)
        except ReeveError as error:
            return _refuse(error)
        request.tenant = tenant  # type: ignore[attr-defined]
        with enter(tenant, keep_connections=True):
            return _keep_tenant(await self._get_response(request), tenant)

    def process_exception(self, request: HttpRequest, error: Exception) -> HttpResponse | None:
        return _refuse(error) if isinstance(error, ReeveError) and error.status != 500 else None


def _request(request: HttpRequest) -> Request:
    def headers(name: str) -> list[str]:
        value = request.META.get("HTTP_" + name.upper().replace("-", "_"))
        # Django's test client sends no Host.
        if value is None and name == "host":
            value = request.META.get("SERVER_NAME")
        # Servers join repeated headers with commas.
        return [] if value is None else value.split(",")

    return Request(headers, request.META.get("REMOTE_ADDR"))


def _refuse(error: ReeveError) -> HttpResponse:
    # A 500 is a bug or a wrong setting, which Django should report with its traceback.
    if error.status == 500:
        raise error
    log.log(logging.WARNING if error.status == 503 else logging.DEBUG, "%s", error)
    headers, body = error.response()
    return HttpResponse(body, status=error.status, headers=headers)


def _keep_tenant(response: Any, tenant: Tenant) -> Any:
    """A streamed body is produced after the middleware has returned."""
    if isinstance(response, StreamingHttpResponse) and getattr(response, "file_to_stream", None) is None:
        content: Any = response.streaming_content
        response.streaming_content = (_stream_async if response.is_async else _stream)(content, tenant)
    return response


def _stream(chunks: Iterator[bytes], tenant: Tenant) -> Iterator[bytes]:
    while True:
        with enter(tenant, keep_connections=True):
            chunk = next(chunks, None)
        if chunk is None:
            return
        yield chunk


async def _stream_async(chunks: AsyncIterator[bytes], tenant: Tenant) -> AsyncIterator[bytes]:
    while True:
        with enter(tenant, keep_connections=True):
            chunk = await anext(chunks, None)
        if chunk is None:
            return
        yield chunk
