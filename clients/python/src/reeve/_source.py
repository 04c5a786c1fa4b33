"""What the client needs from a registry, so that a fake can stand in for it."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from psycopg.conninfo import conninfo_to_dict

from ._catalog import Catalog, Endpoint, Resolution
from ._claims import Claim
from ._waiting import Wait
from .errors import ConfigError


@dataclass(frozen=True, slots=True)
class Health:
    """`ok`: tenants can be resolved. `stale`: only from a cache that the registry has not confirmed for 10 s."""

    ok: bool
    stale: bool
    error: str | None = None


@dataclass(frozen=True, slots=True)
class Login:
    parameters: Mapping[str, Any] = field(repr=False)
    version: int
    release: Callable[[], None]
    """Call once, when the connection is closed."""
    reject: Callable[[], None]
    """The server has refused the password."""


class Source(Protocol):
    catalog: Catalog

    async def find(self, claim: Claim, wait: Wait) -> Resolution | None:
        """The tenant with this claim, in whatever state."""

    async def login(self, resolution: Resolution, endpoint: Endpoint, wait: Wait) -> Login: ...

    async def ready(self, timeout: float, wait: Wait) -> None:
        """Returns once the catalog lists every tenant."""

    def health(self) -> Health: ...

    def close(self) -> None: ...


class FixedSource:
    """Tenants without a registry. The `database` of each resolution is a connection string."""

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
