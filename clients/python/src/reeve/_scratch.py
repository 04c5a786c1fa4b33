"""Databases for tests, on an ordinary PostgreSQL server."""

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
from psycopg import sql
from psycopg.conninfo import make_conninfo

from .errors import ConfigError

VARIABLE = "REEVE_TEST_DATABASE_URL"


def server_url() -> str:
    url = os.environ.get(VARIABLE, "").strip()
    if not url:
        raise ConfigError(
            f"tests never use a tenant's real database; set {VARIABLE} to a PostgreSQL where they may create "
            "databases, such as postgresql://USER:PASSWORD@localhost/postgres"
        )
    return url


def database_url(name: str) -> str:
    return make_conninfo(server_url(), dbname=name)


@contextmanager
def copy_of(template: str) -> Iterator[str]:
    """Yields the name of a copy of a database, and then drops the copy."""
    name = f"reeve_test_{secrets.token_hex(6)}"
    try:
        _execute("CREATE DATABASE {} TEMPLATE {}", name, template)
    except psycopg.errors.ObjectInUse:
        raise ConfigError(
            f"cannot copy the test database {template} while it is in use; close its connections"
        ) from None
    try:
        yield name
    finally:
        _execute("DROP DATABASE {} WITH (FORCE)", name)


def _execute(statement: str, *names: str) -> None:
    with psycopg.connect(database_url("postgres"), autocommit=True) as connection:
        connection.execute(sql.SQL(statement).format(*map(sql.Identifier, names)))
