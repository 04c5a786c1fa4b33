"""The user that PostgreSQL sees in `application_name` during Django's requests."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.contrib.auth.decorators import login_required
from django.contrib.auth.models import User
from django.db import connection, connections, transaction
from django.http import HttpRequest, HttpResponse, StreamingHttpResponse
from django.test import AsyncClient, Client
from django.urls import path
from rest_framework.decorators import api_view, authentication_classes
from rest_framework_simplejwt.authentication import JWTAuthentication
from rest_framework_simplejwt.tokens import AccessToken

from reeve import bind_tenant, run_as_user

pytestmark = pytest.mark.django_db(transaction=True)
later: list[Callable[[], str]] = []


def name() -> str:
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_setting('application_name')")
        return str(cursor.fetchone()[0])


def view(request: HttpRequest) -> HttpResponse:
    later.append(bind_tenant(name))
    return HttpResponse(name())


@transaction.non_atomic_requests
async def async_view(request: HttpRequest) -> HttpResponse:
    await request.auser()
    return HttpResponse(await sync_to_async(name)())


urlpatterns = [
    path("name", view),
    path("async", async_view),
    path("private", login_required(view)),
    path("api", api_view()(authentication_classes([JWTAuthentication])(view))),
    path("stream", lambda _: StreamingHttpResponse(name() for _ in range(1))),
    path("static", lambda _: HttpResponse("ok")),
]


@pytest.fixture(autouse=True)
def _audit(settings: Any) -> None:
    settings.ROOT_URLCONF = __name__
    settings.REEVE_AUDIT_USER = True
    later.clear()


@pytest.fixture
def ann() -> User:
    return User.objects.create(username="ann")


def signed_in(user: User | None) -> Client:
    client = Client()
    if user:
        client.force_login(user)
    return client


def test_concurrent_requests_have_their_own_user_or_none(ann: User) -> None:
    users = [ann, None, User.objects.create(username="bob"), None] * 5

    def get(client: Client) -> str:
        try:
            return client.get("/name").content.decode()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(3) as threads:
        names = list(threads.map(get, [signed_in(user) for user in users]))
    assert names == [f"user:{user.pk}" if user else "" for user in users]
    assert {job() for job in later} == {""}


@pytest.mark.parametrize(("url", "loads"), [("/name", 2), ("/private", 2), ("/static", 0)])
def test_the_session_and_the_user_are_loaded_at_most_once(ann: User, url: str, loads: int) -> None:
    client, statements = signed_in(ann), []

    def note(execute: Callable[..., Any], sql: str, *rest: Any) -> Any:
        statements.append(sql)
        return execute(sql, *rest)

    with connection.execute_wrapper(note):
        assert client.get(url).content.decode() == (f"user:{ann.pk}" if loads else "ok")
    assert sum("django_session" in sql or "auth_user" in sql for sql in statements) == loads


def test_streams_async_views_and_rest_framework_have_the_user(ann: User) -> None:
    expected = f"user:{ann.pk}".encode()
    assert b"".join(signed_in(ann).get("/stream").streaming_content) == expected
    assert Client().get("/api", headers={"authorization": f"Bearer {AccessToken.for_user(ann)}"}).content == expected
    client = AsyncClient()
    client.force_login(ann)
    assert async_to_sync(client.get)("/async").content == expected


def test_the_setting_chooses_the_id_or_turns_it_off(ann: User, settings: Any) -> None:
    settings.REEVE_AUDIT_USER = lambda request: User.objects.get(pk=request.user.pk).username
    assert signed_in(ann).get("/name").content == b"user:ann"
    del settings.REEVE_AUDIT_USER
    assert signed_in(ann).get("/name").content == b""


def test_a_rollback_does_not_bring_back_the_previous_user() -> None:
    with run_as_user("ann"), transaction.atomic():
        assert name() == "user:ann"
        savepoint = transaction.savepoint()
        with run_as_user("bob"):
            transaction.savepoint_rollback(savepoint)
            assert name() == "user:bob"
    assert name() == ""
