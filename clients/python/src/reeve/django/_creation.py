"""Creates Django's test database on an ordinary server, and makes it the database of a default tenant."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any

import psycopg
from django.db.backends.postgresql import creation
from django.db.backends.utils import CursorWrapper

from .. import _scratch
from .._context import default_tenant
from ..testing import FakeTenant, use_tenants
from ._client import get_reeve

_in_use = ExitStack()


def _use(database: str) -> None:
    _in_use.close()
    reeve, default = get_reeve(), default_tenant()
    like = next((fake for fake in reeve._fakes if default and fake.slug == default.slug), FakeTenant("test"))
    tenant = replace(like, database_url=_scratch.database_url(database))
    _in_use.enter_context(use_tenants(reeve, [tenant], default=tenant.slug))


class DatabaseCreation(creation.DatabaseCreation):
    @contextmanager
    def _nodb_cursor(self) -> Iterator[Any]:
        # PostgreSQL neither copies nor drops a database that has connections.
        get_reeve().close()
        with psycopg.connect(_scratch.server_url(), autocommit=True) as connection:
            yield _ServerCursor(connection.cursor(), self.connection)

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:
        # Django would report this error as a database that exists already.
        _scratch.server_url()
        name: str = super()._create_test_db(verbosity, autoclobber, keepdb)  # type: ignore[misc]
        _use(name)
        return name

    def setup_worker_connection(self, _worker_id: int) -> None:
        super().setup_worker_connection(_worker_id)
        _use(self.connection.settings_dict["NAME"])

    def destroy_test_db(self, *args: Any, **options: Any) -> None:
        super().destroy_test_db(*args, **options)
        _in_use.close()


class _ServerCursor(CursorWrapper):
    """Raises Django's exceptions, without the checks of a tenant's cursor."""

    def execute(self, sql: Any, params: Any = None) -> Any:
        with self.db.wrap_database_errors:
            return self.cursor.execute(sql, params)
