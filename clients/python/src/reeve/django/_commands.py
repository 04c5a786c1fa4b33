"""Makes a management command that cannot work as it was typed name the one that does."""

import shlex
import time
import warnings
from collections.abc import Callable
from functools import partial
from typing import Any

from django.apps import apps
from django.core.management import BaseCommand, CommandError
from psycopg.errors import InsufficientPrivilege

from .._context import has_entered_a_context, tenant_or_none
from .._exec import exec_tenant
from ..errors import ConfigError, NoTenant
from ._client import get_reeve


def install() -> None:
    run = BaseCommand.run_from_argv

    def run_from_argv(command: Any, argv: list[str]) -> None:
        command.execute = partial(_execute, command, command.execute, argv[1:])
        run(command, argv)

    BaseCommand.run_from_argv = run_from_argv  # type: ignore[method-assign, assignment]


def _execute(command: BaseCommand, execute: Callable[..., Any], words: list[str], /, *args: Any, **options: Any) -> Any:
    tenant = tenant_or_none()
    if words[0] == "makemigrations" and tenant is None:
        # Django compares the files with a database's history if it can, and otherwise warns with the whole error.
        warnings.filterwarnings("ignore", "Got an error checking a consistent migration history.*outside a tenant")
        if options.get("verbosity"):
            note = f"No tenant's migration history is checked. To check one, run: {_as_tenant(words)}"
            command.stderr.write(note, style_func=str)
    try:
        if tenant:
            _check_protections()
        return execute(*args, **options)
    except Exception as error:
        # In a command that selects tenants itself, the error is a bug, and needs its traceback.
        if tenant is None and isinstance(error, NoTenant) and not has_entered_a_context():
            raise CommandError(_needs_tenant(words)) from error
        if tenant and tenant != exec_tenant() and words[0] == "migrate" and _is_permission_error(error):
            resolution = get_reeve()._start().source.catalog.by_id(tenant.id)
            command_line = _rollout(words, resolution.channel if resolution else None)
            raise CommandError(f"the application's login cannot change a tenant's schema. {command_line}") from error
        raise


def _check_protections() -> None:
    from ._setup import check_once

    try:
        check_once()
    except ConfigError as error:
        raise CommandError(error) from error


def _needs_tenant(words: list[str]) -> str:
    if words[0] == "migrate" and not {"--plan", "--check"} & set(words):
        return f"each tenant has its own database. {_rollout(words, None)}"
    return f"{words[0]} needs a tenant. `reeve tenant ls` lists them. Run:\n  {_as_tenant(words)}"


def _as_tenant(words: list[str]) -> str:
    missing = "" if apps.is_installed("reeve.django") else '  # with "reeve.django" in INSTALLED_APPS'
    return f"python manage.py as_tenant TENANT {shlex.join(words)}{missing}"


def _rollout(words: list[str], channel: str | None) -> str:
    return (
        "To migrate the tenants of a channel, run:\n"
        f"  reeve rollout exec {channel or 'CHANNEL'} --name {time.strftime('%Y%m%d-%H%M%S')} "
        f"-- python manage.py {shlex.join(words)}"
    )


def _is_permission_error(error: BaseException | None) -> bool:
    while error and not isinstance(error, InsufficientPrivilege):
        error = error.__cause__ or error.__context__
    return error is not None
