"""psycopg connections that run each statement under the `application_name` of the statement's own user.

Every kind of cursor calls `_start_query` before it sends a statement, so this also covers Django and SQLAlchemy. psycopg
has no public hook there.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Any

import psycopg
from psycopg import generators
from psycopg.abc import PQGen
from psycopg.errors import error_from_result
from psycopg.pq import ExecStatus, TransactionStatus

from ._user import PREFIX, can_have_user, current_name

SET_NAME = b"SELECT pg_catalog.set_config('application_name', $1, false)"
RESET_NAME = b"RESET application_name"


class _NamesUser(psycopg.BaseConnection[Any]):
    _has_users = False

    def _needs_names(self) -> bool:
        """False until code that can have a user runs a statement here."""
        self._has_users = self._has_users or can_have_user()
        return self._has_users

    def _read_name(self) -> str | None:
        return current_name()

    def _start_query(self) -> PQGen[None]:
        if not self._needs_names():
            yield from super()._start_query()
        elif self._pipeline:
            # A query before BEGIN would be part of the transaction, and fix its isolation level.
            yield from super()._start_query()
            yield from self._set_name()
        else:
            # Before BEGIN, so that a rollback keeps the name.
            yield from self._set_name()
            yield from super()._start_query()

    def _set_name(self) -> PQGen[None]:
        """Compares with the name that the server reports, which follows rollbacks and the application's own SET."""
        # A failed transaction accepts nothing but its rollback.
        if self.pgconn.transaction_status == TransactionStatus.INERROR:
            return
        name = self._read_name()
        command, values = (SET_NAME, [name.encode()]) if name else (RESET_NAME, [])
        send = partial(self.pgconn.send_query_params, command, values)
        if self._pipeline:
            # The server's report lags behind a pipeline, and one more command there needs no round trip.
            self._pipeline.command_queue.append(send)
            self._pipeline.result_queue.append(None)
            return
        reported = self.pgconn.parameter_status(b"application_name") or b""
        if reported == name.encode() if name else not reported.startswith(PREFIX.encode()):
            return
        send()
        for result in (yield from generators.execute(self.pgconn)):
            if result.status == ExecStatus.FATAL_ERROR:
                raise error_from_result(result, encoding=self.info.encoding)


class Connection(_NamesUser, psycopg.Connection[Any]):
    def _read_name(self) -> str | None:
        """The caller holds the lock and has sent nothing yet. Loading a lazy user may need this connection."""
        self.lock.release()
        try:
            return current_name()
        finally:
            self.lock.acquire()

    @contextmanager
    def transaction(self, *args: Any, **options: Any) -> Iterator[psycopg.Transaction]:
        """Its BEGIN bypasses `_start_query`, and a query after it would make SET TRANSACTION fail."""
        if self._needs_names() and not self._pipeline:
            with self.lock:
                self.wait(self._set_name())
        with super().transaction(*args, **options) as transaction:
            yield transaction


class AsyncConnection(_NamesUser, psycopg.AsyncConnection[Any]):
    @asynccontextmanager
    async def transaction(self, *args: Any, **options: Any) -> AsyncIterator[psycopg.AsyncTransaction]:
        if self._needs_names() and not self._pipeline:
            async with self.lock:
                await self.wait(self._set_name())
        async with super().transaction(*args, **options) as transaction:
            yield transaction
