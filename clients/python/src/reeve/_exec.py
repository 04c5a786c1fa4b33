"""The tenant of a process that `reeve rollout exec` has started."""

import os
from functools import cache
from types import MappingProxyType
from typing import Any

from psycopg import ProgrammingError
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from ._claims import Claim, is_id
from ._tenant import Tenant
from ._waiting import blocking, run_blocking
from .errors import ConfigError, TenantNotFound

# Not the id of the template's database: Reeve refuses a template whose rows contain that, as a file's name would.
TEMPLATE = Tenant("t_000000000000", "template", "", 0, MappingProxyType({}))
# The migration role may open no more.
SESSIONS_MAX = 5


@cache
def exec_tenant() -> Tenant | None:
    slug = os.environ.get("REEVE_EXEC_TENANT")
    if not slug:
        return None if slug is None else TEMPLATE
    return _ExecTenant(_target()[0], slug)


def connection_string() -> str:
    _target()
    # The tunnel to a distant region may take longer than the pool allows a direct connection.
    return make_conninfo(os.environ["DATABASE_URL"], connect_timeout=60)


def database_name() -> str:
    return _target()[1]


def _target() -> tuple[str, str]:
    """The tenant's id and its database. The login is named after the id, but an adopted database is not."""
    try:
        parts = conninfo_to_dict(os.environ.get("DATABASE_URL", ""))
    except ProgrammingError:
        parts = {}
    tenant_id = str(parts.get("user")).rpartition("_")[0]
    if not is_id(tenant_id):
        raise ConfigError(
            "REEVE_EXEC_TENANT is set, but DATABASE_URL is not the URL that `reeve rollout exec` provides; "
            "pass both variables on unchanged, and do not let a .env file replace them"
        )
    return tenant_id, str(parts.get("dbname"))


class _ExecTenant(Tenant):
    """Asks the registry only for the fields that the environment lacks, so that most migrations need no identity."""

    def __init__(self, tenant_id: str, slug: str) -> None:
        object.__setattr__(self, "id", tenant_id)
        object.__setattr__(self, "slug", slug)

    def __getattr__(self, name: str) -> Any:
        if name not in ("region", "schema_version", "settings"):
            raise AttributeError(name)
        return getattr(_look_up(self.id), name)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Tenant) and (self.id, self.slug) == (other.id, other.slug)

    __hash__ = Tenant.__hash__

    def __repr__(self) -> str:
        return f"Tenant(id={self.id!r}, slug={self.slug!r})"


@cache
def _look_up(tenant_id: str) -> Tenant:
    from .client import Reeve

    if not (os.environ.get("REEVE_NODES") and os.environ.get("REEVE_IDENTITY")):
        raise ConfigError(
            "under `reeve rollout exec`, a tenant's region, schema_version and settings come from the registry; "
            "set REEVE_NODES and REEVE_IDENTITY, as for the service"
        )
    with Reeve() as reeve:
        resolution = run_blocking(reeve._start().source.find(Claim("id", tenant_id), blocking))
    if resolution is None:
        raise TenantNotFound(f"tenant {tenant_id} is outside the scope of the identity in REEVE_IDENTITY")
    return resolution.tenant
