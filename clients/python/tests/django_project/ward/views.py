"""Ordinary views, and some with the mistakes that the leak test must find."""

import contextvars
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache as memoize
from typing import Any

from django.contrib.sites.models import Site
from django.core.cache import cache, caches
from django.db import connection
from django.http import HttpRequest, HttpResponse, StreamingHttpResponse
from django.template import Context, Template
from django.urls import path
from django.views.decorators.cache import cache_page
from rest_framework.decorators import api_view, authentication_classes
from rest_framework_simplejwt.authentication import JWTAuthentication

from reeve import bind_tenant, current_tenant
from reeve.django import get_reeve

from .models import Note

View = Callable[[HttpRequest], Any]
executor = ThreadPoolExecutor(1)
closed_as: list[str] = []


def texts() -> str:
    return " ".join(Note.objects.values_list("text", flat=True))


def text_view(read: Callable[[], object]) -> View:
    return lambda request: HttpResponse(read())


def fragment() -> str:
    return Template("{% load cache %}{% cache 60 notes %}{{ texts }}{% endcache %}").render(Context({"texts": texts}))


def private(request: HttpRequest) -> HttpResponse:
    return HttpResponse(texts()) if request.user.is_authenticated else HttpResponse(status=401)


def stream(request: HttpRequest) -> StreamingHttpResponse:
    def chunks() -> Iterator[str]:
        try:
            yield texts()
            with get_reeve().run_as(request.GET.get("as", current_tenant().slug)):
                yield current_tenant().slug
                yield current_tenant().slug
            yield current_tenant().slug
        finally:
            closed_as.append(current_tenant().slug)

    return StreamingHttpResponse(chunks())


def lose_connection() -> None:
    connection.cursor().execute("SELECT pg_terminate_backend(pg_backend_pid())")


def losing_middleware(get_response: View) -> View:
    return lambda request: lose_connection()


def queue_middleware(get_response: View) -> View:
    """Like a worker that the first request started, and that has kept its context."""
    contexts = []

    def call(request: HttpRequest) -> Any:
        contexts.append(contextvars.copy_context())
        return contexts[0].run(get_response, request)

    return call


urlpatterns = [
    path("health", text_view(lambda: "ok")),
    path("public/tenant", text_view(current_tenant)),
    path("notes", text_view(texts)),
    path("t/<slug>/notes", lambda request, slug: HttpResponse(texts())),
    path("page", cache_page(60)(text_view(texts))),
    path("value", text_view(lambda: cache.get_or_set("notes", texts))),
    path("fragment", text_view(fragment)),
    path("site", text_view(lambda: Site.objects.get_current().name)),
    path("thread", text_view(lambda: executor.submit(bind_tenant(texts)).result())),
    path("stream", stream),
    path("private", private),
    path("api", api_view()(authentication_classes([JWTAuthentication])(private))),
    path("lost", text_view(lose_connection)),
    path("bug", text_view(lambda: connection.cursor().execute("SELECT 1 / 0"))),
    path("leak/memoized", text_view(memoize(texts))),
    path("leak/shared-cache", text_view(lambda: caches["rates"].get_or_set("notes", texts))),
]
