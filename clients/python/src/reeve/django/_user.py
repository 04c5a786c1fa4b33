"""Reads a request's user for the database audit, as the setting REEVE_AUDIT_USER says."""

import inspect
from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.http import HttpRequest
from django.utils.functional import empty
from django.utils.module_loading import import_string

from .._user import RequestUser, UserId
from ..errors import ConfigError

ReadUser = Callable[[HttpRequest], UserId]


def user_reader() -> ReadUser | None:
    setting: Any = getattr(settings, "REEVE_AUDIT_USER", None)
    if not setting:
        return None
    read: Any = _primary_key if setting is True else import_string(setting) if isinstance(setting, str) else setting
    if not callable(read) or inspect.iscoroutinefunction(read):
        raise ConfigError("REEVE_AUDIT_USER must be True, or a sync function of the request, or its dotted path")
    return read  # type: ignore[no-any-return]


def request_user(read: ReadUser, request: HttpRequest) -> RequestUser:
    def read_unless_too_early() -> UserId:
        is_lazy = getattr(vars(request).get("user"), "_wrapped", None) is empty
        return None if is_lazy and _is_preparing() else read(request)

    return RequestUser(read_unless_too_early)


def _primary_key(request: Any) -> Any:
    user = getattr(request, "user", None)
    return user.pk if user is not None and user.is_authenticated else None


def _is_preparing() -> bool:
    """Whether Django is loading the session or the user, or setting up a connection. None of these is reentrant."""
    frame = inspect.currentframe()
    while frame:
        module = frame.f_globals.get("__name__", "")
        if module == "django.contrib.auth" or module.startswith("django.contrib.sessions.backends."):
            return True
        if module == "django.db.backends.base.base" and frame.f_code.co_name == "connect":
            return True
        frame = frame.f_back
    return False
