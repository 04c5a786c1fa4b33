"""A pytest plugin: it runs tests under a default tenant, and has the fixture `leak_test`.

Enable it in conftest.py with `pytest_plugins = ["reeve.pytest"]`.
"""

import os
import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any

import pytest
from psycopg.conninfo import conninfo_to_dict

from . import _scratch
from .client import Reeve
from .errors import ConfigError
from .testing import FakeTenant, LeakTest, use_tenants


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(_WithDjango() if _has_django(config) else _WithoutDjango())


def _has_django(config: pytest.Config) -> bool:
    if not config.pluginmanager.hasplugin("django"):
        return False
    from pytest_django.lazy_django import django_settings_is_configured

    return django_settings_is_configured()


@pytest.fixture(scope="session")
def reeve_client(pytestconfig: pytest.Config) -> Reeve:
    """The application's client. Override it, unless the project uses pytest-django."""
    if not _has_django(pytestconfig):
        raise ConfigError("in conftest.py, define a session fixture reeve_client that returns the application's Reeve")
    from .django import get_reeve

    return get_reeve()


@pytest.fixture(scope="session")
def reeve_tenant() -> FakeTenant:
    """The default tenant. Override it to give settings to it and to the tenants of `leak_test`."""
    return FakeTenant("test")


@pytest.fixture(scope="session", autouse=True)
def _reeve_default(pytestconfig: pytest.Config, reeve_client: Reeve, reeve_tenant: FakeTenant) -> Iterator[None]:
    # Django creates a test database of its own.
    url = None if _has_django(pytestconfig) else os.environ.get(_scratch.VARIABLE)
    tenant = replace(reeve_tenant, database_url=reeve_tenant.database_url or url)
    with use_tenants(reeve_client, [tenant], default=tenant.slug):
        yield


class _WithoutDjango:
    @pytest.fixture
    def leak_test(self, reeve_client: Reeve, reeve_tenant: FakeTenant) -> Iterator[LeakTest]:
        """Two new tenants, each with a copy of the test database."""
        template = conninfo_to_dict(_scratch.server_url()).get("dbname")
        if template in (None, "postgres"):
            raise ConfigError(f"{_scratch.VARIABLE} must name a test database that has the application's schema")
        reeve_client.close()
        with _two_tenants(reeve_client, reeve_tenant, str(template)) as test:
            yield test


@pytest.fixture(scope="session")
def _reeve_template(reeve_client: Reeve, django_db_setup: None) -> Iterator[str]:
    """A copy without connections. During a test, Django has a transaction open in the test database."""
    from django.db import connections

    from .django._client import is_per_tenant

    alias = next(filter(is_per_tenant, connections), None)
    if alias is None:
        raise ConfigError('leak_test needs a database for each tenant; keep "ENGINE": "reeve.django" in tests')
    connections.close_all()
    reeve_client.close()
    with _scratch.copy_of(connections[alias].settings_dict["NAME"]) as name:
        yield name


class _WithDjango:
    @pytest.fixture
    def leak_test(
        self, reeve_client: Reeve, reeve_tenant: FakeTenant, _reeve_template: str, db: Any
    ) -> Iterator[LeakTest]:
        """Two new tenants, each with a copy of the test database."""
        with _two_tenants(reeve_client, reeve_tenant, _reeve_template) as test:
            yield test


@contextmanager
def _two_tenants(reeve: Reeve, like: FakeTenant, template: str) -> Iterator[LeakTest]:
    # New slugs give new ids, so nothing that an earlier test has cached applies to them.
    slugs = [f"{name}-{secrets.token_hex(3)}" for name in ("first", "second")]
    header, verifier = reeve._router._header, reeve._router._verifier
    with ExitStack() as stack:
        tenants = [
            replace(
                like,
                slug=slug,
                domains=[f"{slug}.localhost"],
                headers=[f"{header}: {slug}"] if header else [],
                subjects=[f"{verifier._options.issuer}|{slug}"] if verifier else [],
                database_url=_scratch.database_url(stack.enter_context(_scratch.copy_of(template))),
            )
            for slug in slugs
        ]
        stack.enter_context(use_tenants(reeve, [*reeve._fakes, *tenants], default=like.slug))
        yield LeakTest(reeve, *slugs)
