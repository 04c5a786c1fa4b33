"""For an application's tests: tenants without a registry, and a test for leaks between them."""

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any, Literal

from . import _claims
from ._catalog import Resolution
from ._claims import Claim
from ._context import use_default
from ._leaks import Leak, LeakTest, MarkedTenant
from ._source import FixedSource
from ._tenant import Tenant
from .client import Reeve

__all__ = ["FakeReeve", "FakeTenant", "Leak", "LeakTest", "MarkedTenant", "use_tenants"]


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
    channel: str = "test"
    labels: Mapping[str, str] = field(default_factory=dict)
    is_copy: bool = False
    """As made by `reeve restore --as`."""

    def _resolution(self) -> Resolution:
        tenant_id = "t_" + hashlib.sha256(self.slug.encode()).hexdigest()[:12]
        claims = {Claim("id", tenant_id), _claims.slug(self.slug), *map(_claims.domain, self.domains)}
        claims |= {*map(_claims.header, self.headers), *map(_claims.subject, self.subjects)}
        tenant = Tenant(tenant_id, self.slug, self.region, 0, MappingProxyType(dict(self.settings)))
        return Resolution(
            tenant,
            self.state,
            frozenset(claims),
            self.database_url or "",
            write=("fake", 0),
            channel=self.channel,
            labels=frozenset(self.labels.items()),
            is_copy=self.is_copy,
        )


class FakeReeve(Reeve):
    """Takes the options of `Reeve`, and selects tenants and fails as that does."""

    def __init__(self, tenants: Iterable[FakeTenant], **options: Any) -> None:
        super().__init__(**options)
        _set_fakes(self, list(tenants))


@contextmanager
def use_tenants(reeve: Reeve, tenants: Iterable[FakeTenant], *, default: str | None = None) -> Iterator[None]:
    """Makes the application's own client serve fake tenants during the block.

    Code without a tenant, and requests that name no known tenant, then belong to `default`, in every thread.
    """
    previous = reeve._fakes, reeve._fake_source
    reeve.close()
    _set_fakes(reeve, list(tenants))
    try:
        with use_default(reeve.resolve(default) if default else None):
            yield
    finally:
        reeve.close()
        reeve._fakes, reeve._fake_source = previous


def _set_fakes(reeve: Reeve, tenants: list[FakeTenant]) -> None:
    resolutions = [tenant._resolution() for tenant in tenants]
    reeve._fakes, reeve._fake_source = tenants, lambda _, on_change: FixedSource(resolutions, on_change)
