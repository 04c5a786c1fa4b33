"""Finds the one tenant that a request names, by its host, a header, its token and the application's resolver."""

import ipaddress
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass

from . import _claims
from ._claims import Claim
from ._token import TokenOptions, Verifier
from ._waiting import Wait
from .errors import BadRequest, ConfigError, ReeveError, TenantMismatch, TenantNotFound, Unauthorized


class Paths:
    """Exact paths, and prefixes that end with `*`."""

    def __init__(self, patterns: Iterable[str]) -> None:
        self._exact = frozenset([patterns] if isinstance(patterns, str) else map(str, patterns))
        self._prefixes = tuple(pattern[:-1] for pattern in self._exact if pattern.endswith("*"))

    def __contains__(self, path: str) -> bool:
        return path in self._exact or path.startswith(self._prefixes)


@dataclass(frozen=True, slots=True)
class Request:
    headers: Callable[[str], Sequence[str]]
    """Every value of a header, by its name in lower case."""
    peer: str | None
    host_only: bool = False
    """The route needs no token, because it is where users get one."""
    has_resolver: bool = False
    resolved: str | None = None
    """The slug, id or domain that the application's resolver returned."""

    def header(self, name: str) -> str | None:
        values = self.headers(name)
        if len(values) > 1:
            raise BadRequest(f"the request has the header {name} more than once")
        return values[0] if values else None


class Router:
    def __init__(
        self,
        domain: bool | None,
        header: str | None,
        token: TokenOptions | None,
        shared_hosts: Sequence[str],
        trusted_proxies: Sequence[str],
    ) -> None:
        self._domain = domain
        self._header = header.lower() if header else None
        self._verifier = Verifier(token) if token else None
        try:
            self._shared_hosts = {_claims.domain(host) for host in shared_hosts}
            self._proxies = [ipaddress.ip_network(network) for network in trusted_proxies]
        except (ReeveError, ValueError) as error:
            raise ConfigError(f"shared_hosts or trusted_proxies is invalid: {error}") from None

    async def tenant_id(self, request: Request, find: Callable[[Claim], Awaitable[str | None]], wait: Wait) -> str:
        """`find` gives the id of a claim's tenant, in whatever state that is."""
        # The token comes first, so that a caller without one learns nothing about tenants.
        verifier = None if request.host_only else self._verifier
        allowed = await verifier.claims(request.header("authorization"), wait) if verifier else []
        named = self._named(request)
        if not named:
            if not allowed:
                raise BadRequest("the request names no tenant", reason="TENANT_UNNAMED")
            if len(allowed) > 1:
                raise Unauthorized("the token names several tenants, and the request selects none")
            named, allowed = allowed, []
        ids = {await find(claim) for claim in named}
        if len(ids) > 1:
            raise TenantMismatch(f"{' and '.join(map(str, named))} name different tenants")
        tenant_id = ids.pop()
        if allowed and not (tenant_id and await _names_tenant(allowed, tenant_id, find)):
            raise TenantMismatch(f"the token is not for the tenant with {named[0]}")
        if tenant_id is None:
            raise TenantNotFound(f"no tenant has {named[0]}")
        return tenant_id

    def host(self, request: Request) -> str | None:
        host = request.header("host")
        if self._proxies and _claims.is_within(request.peer, self._proxies):
            return request.header("x-forwarded-host") or host
        return host

    def _named(self, request: Request) -> list[Claim]:
        claims = []
        if request.resolved is not None:
            if not isinstance(request.resolved, str):
                raise ConfigError(f"the resolver must return a str or None, not {type(request.resolved).__name__}")
            claims.append(_claims.name(request.resolved))
        has_other_selector = self._header or request.has_resolver or (self._verifier and not request.host_only)
        if not has_other_selector if self._domain is None else self._domain:
            host = self.host(request)
            if host is not None and (claim := _claims.host(host)) not in self._shared_hosts:
                claims.append(claim)
        if self._header and (value := request.header(self._header)) is not None:
            claims.append(_claims.header(f"{self._header}: {value}"))
        return claims


async def _names_tenant(claims: list[Claim], tenant_id: str, find: Callable[[Claim], Awaitable[str | None]]) -> bool:
    for claim in claims:
        if await find(claim) == tenant_id:
            return True
    return False
