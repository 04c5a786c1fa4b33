"""Decides which of a request's exceptions get a problem response instead of a 500."""

import logging

import psycopg

from .errors import ReeveError, Unavailable

# Connection exceptions, and a server that is shutting down, has crashed or is starting.
LOST_CONNECTION = ("08", "57P01", "57P02", "57P03")
DATABASE_LIBRARIES = ("psycopg", "django.db", "sqlalchemy")

log = logging.getLogger("reeve")


def refusal(error: BaseException | None) -> ReeveError | None:
    """`None` for a bug or a wrong setting, which the framework should report with its traceback."""
    if isinstance(error, BaseExceptionGroup):
        refusals = [refusal(one) for one in error.exceptions]
        return refusals[0] if all(refusals) else None
    if isinstance(error, ReeveError):
        return error if error.status != 500 else None
    if error is None or not type(error).__module__.startswith(DATABASE_LIBRARIES):
        return None
    if _is_lost_connection(error):
        return Unavailable(f"the connection to the database was lost: {error}", reason="DATABASE_UNAVAILABLE")
    # An ORM wraps the driver's error, and its rollback may then fail with another.
    cause = refusal(error.__cause__ or error.__context__)
    return cause if isinstance(cause, Unavailable) else None


def log_refusal(error: ReeveError) -> None:
    log.log(logging.WARNING if error.status == 503 else logging.DEBUG, "%s", error)


def _is_lost_connection(error: BaseException) -> bool:
    """An error without a SQLSTATE comes from libpq, not from the server."""
    return isinstance(error, psycopg.OperationalError) and (error.sqlstate or "08").startswith(LOST_CONNECTION)
