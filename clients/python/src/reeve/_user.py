"""The application's user, whom the database audit reads from a session's `application_name`."""

import hashlib
import logging
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from urllib.parse import quote
from uuid import UUID

from ._anyio import is_generator_step
from ._context import Scope, _scope, tenant_or_none

UserId = str | int | UUID | None
"""`None` and the empty string stand for no user."""

PREFIX = "user:"
# PostgreSQL cuts off the rest of an `application_name`.
NAME_BYTES_MAX = 63
HASH_DIGITS = 32
SHORTENED = re.compile(rf"~[0-9a-f]{{{HASH_DIGITS}}}\Z")

log = logging.getLogger("reeve")
_is_reading: ContextVar[bool] = ContextVar("reeve_is_reading_user", default=False)


@contextmanager
def run_as_user(user_id: UserId) -> Iterator[None]:
    """Names this user in the database audit, for the block and the tasks that it starts. Use it inside `run_as`."""
    outer = _scope.get()
    # Starlette discards the context of a sync generator at `yield`. The rest of the block must not get the outer user.
    is_discarded = is_generator_step()
    contested = outer if is_discarded else None
    token = _scope.set(replace(outer or Scope(tenant_or_none()), user=lambda: user_id, user_conflicts=0))
    if contested:
        contested.user_conflicts += 1
    try:
        yield
    finally:
        if contested:
            contested.user_conflicts -= 1
        try:
            _scope.reset(token)
        except ValueError:
            if not is_discarded:
                raise


class RequestUser:
    """Ends with its request, because a task that the request started may go on to work for others."""

    def __init__(self, read: Callable[[], UserId]) -> None:
        self._read: Callable[[], UserId] | None = read

    def __call__(self) -> UserId:
        read = self._read
        return read() if read else None

    def end(self) -> None:
        self._read = None


def can_have_user() -> bool:
    scope = _scope.get()
    return scope is not None and scope.user is not None


def current_name() -> str | None:
    """The `application_name` of the current user. The queries that load the user have none."""
    scope = _scope.get()
    if scope is None or scope.user is None or scope.user_conflicts or _is_reading.get():
        return None
    token = _is_reading.set(True)
    try:
        user_id = scope.user()
        is_id = isinstance(user_id, str | int | UUID) and not isinstance(user_id, bool) and user_id != ""
        return _application_name(str(user_id)) if is_id else None
    except Exception:
        # The application's function may raise until the user has been authenticated.
        log.debug("the statement has no user", exc_info=True)
        return None
    finally:
        _is_reading.reset(token)


def _application_name(user_id: str) -> str:
    """An id that does not fit becomes its start, `~` and a hash. So does one that looks like that."""
    whole = PREFIX + _encode(user_id)
    if len(whole) <= NAME_BYTES_MAX and not SHORTENED.search(user_id):
        return whole
    start, end = PREFIX, "~" + hashlib.sha256(user_id.encode()).hexdigest()[:HASH_DIGITS]
    for character in map(_encode, user_id):
        if len(start + character + end) > NAME_BYTES_MAX:
            break
        start += character
    return start + end


def _encode(text: str) -> str:
    """As JavaScript's `encodeURIComponent`."""
    return quote(text, safe="!*'()")
