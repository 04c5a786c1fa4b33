"""Makes a management command that cannot work as it was typed name the one that does."""

import shlex
import time
import traceback
import warnings
from collections.abc import Callable
from functools import partial
from typing import Any

from django.apps import apps
from django.core.management import BaseCommand, CommandError
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.models.signals import pre_migrate

from .._context import has_entered_a_context, tenant_or_none
from .._exec import database_name, exec_tenant
from ..errors import ConfigError, NoTenant
from ._client import get_reeve, is_per_tenant


def install() -> None:
    run = BaseCommand.run_from_argv

    def run_from_argv(command: Any, argv: list[str]) -> None:
        command.execute = partial(_execute, command, command.execute, argv[1:])
        run(command, argv)

    BaseCommand.run_from_argv = run_from_argv  # type: ignore[method-assign, assignment]
    pre_migrate.connect(_refuse_application_login)
    pre_migrate.connect(_refuse_other_database)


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
        alias = options.get("database", DEFAULT_DB_ALIAS)
        migrates_tenant = words[0] == "migrate" and alias in filter(is_per_tenant, connections)
        # In a command that selects tenants itself, the error is a bug, and needs its traceback.
        if tenant is None and isinstance(error, NoTenant) and not has_entered_a_context():
            if words[0] == "migrate" and not migrates_tenant:
                raise CommandError(_other_code_needs_tenant(words, alias, error)) from error
            raise CommandError(_needs_tenant(words)) from error
        raise


def _refuse_application_login(using: str, plan: list[Any] | None = None, **_: Any) -> None:
    """That login may change rows, so it would commit data migrations until a schema change fails."""
    tenant = tenant_or_none()
    if not plan or tenant is None or tenant == exec_tenant() or not is_per_tenant(using):
        return
    # A test's database has a login that owns it.
    with connections[using].cursor() as cursor:
        cursor.execute("SELECT has_schema_privilege(current_schema(), 'CREATE')")
        if cursor.fetchone() == (True,):
            return
    resolution = get_reeve()._start().source.catalog.by_id(tenant.id)
    raise CommandError(
        "the application's login cannot change a tenant's schema, so no migration was run. "
        + _rollout(["migrate"], resolution.channel if resolution else None)
    )


def _refuse_other_database(using: str, **_: Any) -> None:
    """`rollout exec` takes any connection to the tenant, such as a receiver's, as the sign that it was migrated."""
    if exec_tenant() is None or is_per_tenant(using):
        return
    # An alias with Django's own backend may lead to the tenant too, through DATABASE_URL.
    connection = connections[using]
    if connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            cursor.execute("SELECT current_database()")
            if cursor.fetchone() == (database_name(),):
                return
    raise CommandError(
        f"database {using} is not the tenant's, so this would migrate no tenant. Run it outside `reeve rollout exec`:\n"
        f"  python manage.py migrate --database {using}"
    )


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


def _other_code_needs_tenant(words: list[str], alias: str, error: Exception) -> str:
    places = [
        f" at {frame.f_code.co_filename}:{line}"
        for frame, line in traceback.walk_tb(error.__traceback__)
        if frame.f_globals.get("__name__", "").partition(".")[0] not in ("django", "reeve", "asgiref", "contextlib")
    ]
    return (
        f"database {alias} is not a tenant's, but code{places[-1] if places else ''} needs a tenant. "
        "The migrations that were applied stay.\n"
        f'If that code is a post_migrate receiver, let it return when its argument `using` is "{alias}". '
        f"Or run the command as any one tenant:\n  {_as_tenant(words)}"
    )


def _as_tenant(words: list[str]) -> str:
    missing = "" if apps.is_installed("reeve.django") else '  # with "reeve.django" in INSTALLED_APPS'
    return f"python manage.py as_tenant TENANT {shlex.join(words)}{missing}"


def _rollout(words: list[str], channel: str | None) -> str:
    return (
        "To migrate every tenant of a channel, run:\n"
        f"  reeve rollout exec {channel or 'CHANNEL'} --name {time.strftime('%Y%m%d-%H%M%S')} "
        f"-- python manage.py {shlex.join(words)}"
    )
