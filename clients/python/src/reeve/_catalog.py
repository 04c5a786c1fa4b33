"""The tenants that this service may see, in memory. The background loop writes, and any thread reads."""

import sys
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, TypedDict, cast

from . import _wire
from ._claims import Claim, Kind
from ._tenant import Tenant

Endpoint = tuple[str, int]


@dataclass(frozen=True, slots=True)
class Resolution:
    tenant: Tenant
    state: str
    claims: frozenset[Claim]
    database: str = ""
    placement: int = 0
    epoch: int = 0
    credential_version: int = 0
    write: Endpoint | None = None
    read: tuple[Endpoint, ...] = ()
    roots: str = ""
    external: bool = False
    """A provider runs the server, and `roots` are the provider's."""
    changing_primary: bool = False
    switching: bool = False
    """With `changing_primary`: an online move holds new transactions, and open ones go on."""
    revision: int = 0
    """The registry's revision at which this was true."""
    channel: str = ""
    labels: frozenset[tuple[str, str]] = frozenset()
    is_copy: bool = False

    @property
    def sslmode(self) -> str:
        """The last line of a provider's CA says if the server's certificate need not have the host name."""
        return "verify-ca" if self.external and self.roots.endswith("Verify: ca\n") else "verify-full"

    @staticmethod
    def of(wire: Any, revision: int, sent_roots: dict[bytes, str] | None = None) -> "Resolution":
        """`sent_roots` remembers the providers' CAs of a watch, which sends each only once."""
        roots = sys.intern(wire.server_ca_pem)
        if wire.external and sent_roots is not None:
            roots = sent_roots.setdefault(wire.external_ca_sha256, roots)
        settings = {name: int(value) if isinstance(value, float) else value for name, value in wire.settings.items()}
        claims = {
            Claim(cast(Kind, _wire.enum_name(claim, "kind").removeprefix("KIND_").lower()), claim.key)
            for claim in wire.claims
        }
        return Resolution(
            tenant=Tenant(wire.tenant_id, wire.slug, wire.region, wire.schema_version, MappingProxyType(settings)),
            state=_wire.enum_name(wire, "state").removeprefix("STATE_").lower(),
            claims=frozenset(claims | {Claim("id", wire.tenant_id), Claim("slug", wire.slug)}),
            database=wire.database,
            placement=wire.placement_number,
            epoch=wire.epoch,
            credential_version=wire.credential_version,
            write=(wire.write.host, wire.write.port) if wire.HasField("write") else None,
            read=tuple((endpoint.host, endpoint.port) for endpoint in wire.read),
            roots=roots,
            external=wire.external,
            changing_primary=wire.changing_primary,
            switching=wire.switching,
            revision=revision,
            channel=sys.intern(wire.channel),
            labels=frozenset(wire.labels.items()),
            is_copy=wire.is_copy,
        )


class TenantFilter(TypedDict, total=False):
    """Selects among the active tenants."""

    channel: str | None
    """Only the tenants on this schema channel."""
    labels: Mapping[str, str] | None
    """Only the tenants with all of these labels."""
    include_copies: bool
    """Also the copies that `reeve restore --as` made."""


class Catalog:
    def __init__(self, on_change: Callable[[str], None]) -> None:
        self._by_claim: dict[Claim, Resolution] = {}
        self._on_change = on_change

    def get(self, claim: Claim) -> Resolution | None:
        return self._by_claim.get(claim)

    def by_id(self, tenant_id: str) -> Resolution | None:
        return self._by_claim.get(Claim("id", tenant_id))

    def all(self) -> list[Resolution]:
        return [resolution for claim, resolution in self._by_claim.copy().items() if claim.kind == "id"]

    def select(
        self, *, channel: str | None = None, labels: Mapping[str, str] | None = None, include_copies: bool = False
    ) -> list[Tenant]:
        active = [one for one in self.all() if one.state == "active"]
        wanted = frozenset((labels or {}).items())
        return [
            one.tenant
            for one in active
            if (include_copies or not one.is_copy) and channel in (None, one.channel) and wanted <= one.labels
        ]

    def put(self, new: Resolution) -> None:
        old = self.by_id(new.tenant.id)
        if old and old.revision > new.revision:
            return
        for claim in new.claims:
            holder = self._by_claim.get(claim)
            if holder is None or holder.revision <= new.revision:
                self._by_claim[claim] = new
        if old:
            self._release_claims(old)
            self._on_change(new.tenant.id)

    def remove(self, tenant_id: str, revision: float) -> None:
        old = self.by_id(tenant_id)
        if old and old.revision <= revision:
            self._release_claims(old)
            self._on_change(tenant_id)

    def replace(self, listed: Iterable[Resolution], revision: float) -> None:
        absent = {resolution.tenant.id for resolution in self.all()}
        for resolution in listed:
            absent.discard(resolution.tenant.id)
            self.put(resolution)
        for tenant_id in absent:
            self.remove(tenant_id, revision)

    def _release_claims(self, old: Resolution) -> None:
        for claim in old.claims:
            if self._by_claim.get(claim) is old:
                del self._by_claim[claim]
