"""A client without a registry, for an application's unit tests."""

import hashlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any, Literal

from psycopg.conninfo import conninfo_to_dict

from . import _claims
from ._catalog import Catalog, Endpoint, Resolution
from ._claims import Claim
from ._context import Tenant
from ._source import Health, Login, Source
from ._waiting import Background, Wait
from .client import Reeve
from .errors import ConfigError

__all__ = ["FakeReeve", "FakeTenant"]


@dataclass(frozen=True)
class FakeTenant:
    slug: str
    domains: Sequence[str] = ()
    headers: Sequence[str] = ()
    """Such as "X-Tenant: cho-ray"."""
    subjects: Sequence[str] = ()
    settings: Mapping[str, bool | int | str] = field(default_factory=dict)
    state: Literal["active", "suspended", "provisioning"] = "active"
    region: str = "test"
    database_url: str | None = None
    """Where its connections go. Without one, asking for a connection is an error."""

    def _resolution(self) -> Resolution:
        tenant_id = "t_" + hashlib.sha256(self.slug.encode()).hexdigest()[:12]
        claims = {Claim("id", tenant_id), _claims.slug(self.slug), *map(_claims.domain, self.domains)}
        claims |= {*map(_claims.header, self.headers), *map(_claims.subject, self.subjects)}
        tenant = Tenant(tenant_id, self.slug, self.region, 0, MappingProxyType(dict(self.settings)))
        return Resolution(tenant, self.state, frozenset(claims), self.database_url or "", write=("fake", 0))


class FakeReeve(Reeve):
    """Takes the options of `Reeve`, and selects tenants and fails as that does."""

    def __init__(self, tenants: Iterable[FakeTenant], **options: Any) -> None:
        super().__init__(**options)
        self._resolutions = [tenant._resolution() for tenant in tenants]

    def _source(self) -> Callable[[Background, Callable[[str], None]], Source]:
        return lambda _, on_change: _FakeSource(self._resolutions, on_change)


class _FakeSource:
    def __init__(self, resolutions: list[Resolution], on_change: Callable[[str], None]) -> None:
        self.catalog = Catalog(on_change)
        self.catalog.replace(resolutions, 0)

    async def find(self, claim: Claim, wait: Wait) -> Resolution | None:
        return self.catalog.get(claim)

    async def login(self, resolution: Resolution, endpoint: Endpoint, wait: Wait) -> Login:
        if not resolution.database:
            raise ConfigError(f"the fake tenant {resolution.tenant.slug} has no database_url")
        return Login(conninfo_to_dict(resolution.database), 0, lambda: None, lambda: None)

    async def ready(self, timeout: float, wait: Wait) -> None:
        pass

    def health(self) -> Health:
        return Health(ok=True, stale=False)

    def close(self) -> None:
        pass
