"""Parses the names by which a tenant is found, into the form that the registry stores."""

import ipaddress
import re
from typing import Literal, NamedTuple
from urllib.parse import urlsplit

import idna

from .errors import BadRequest

Kind = Literal["id", "domain", "slug", "header", "subject"]

_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_DOMAIN = re.compile(rf"{_LABEL}(?:\.{_LABEL})*")
_HOST = re.compile(r"(\[[0-9a-fA-F:.]+\]|[^:]*)(?::([0-9]{1,5}))?")
_ID = re.compile(r"t_[0-9a-z]+")


class Claim(NamedTuple):
    kind: Kind
    key: str

    def __str__(self) -> str:
        return f"{self.kind} {self.key}"


def _unreadable(text: str, what: str) -> BadRequest:
    return BadRequest(f"{text[:300]!r} is not {what}")


def host(text: str) -> Claim:
    """The value of a Host header."""
    match = _HOST.fullmatch(text) if len(text) <= 1024 else None
    if not match or int(match[2] or 0) > 65535:
        raise _unreadable(text, "a host name")
    name = match[1].removesuffix(".")
    if not name.isascii():
        try:
            name = idna.encode(name, uts46=True).decode()
        except UnicodeError:
            raise _unreadable(text, "a host name") from None
    name = name.lower()
    if name.startswith("[") or name.rpartition(".")[2].isdigit():
        raise BadRequest(f"{name} is an address, not a domain", reason="HOST_IS_ADDRESS", status=421)
    if len(name) > 253 or not _DOMAIN.fullmatch(name):
        raise _unreadable(text, "a host name")
    return Claim("domain", name)


def domain(text: str) -> Claim:
    """A host name, or an http(s) URL."""
    try:
        return host(urlsplit(text).netloc if re.match(r"https?://", text, re.IGNORECASE) else text)
    except (BadRequest, ValueError):
        raise _unreadable(text, "a domain") from None


def slug(text: str) -> Claim:
    if not re.fullmatch(_LABEL, text):
        raise _unreadable(text, "a slug")
    return Claim("slug", text)


def header(text: str) -> Claim:
    name, _, value = text.partition(":")
    name, value = name.strip().lower(), value.strip()
    if not re.fullmatch(r"[a-z0-9_-]{1,64}", name) or not re.fullmatch(r"[!-~]{1,128}", value):
        raise _unreadable(text, "a header such as 'X-Tenant: cho-ray'")
    return Claim("header", f"{name}: {value}")


def subject(text: str) -> Claim:
    issuer, _, value = text.partition("|")
    if not all(re.fullmatch(r"[!-~]{1,255}", part) for part in (issuer, value)):
        raise _unreadable(text, "a subject such as 'issuer|value'")
    return Claim("subject", text)


def is_id(text: str) -> bool:
    return bool(_ID.fullmatch(text))


def name(text: str) -> Claim:
    """An id, a slug, or a domain if it has a dot."""
    if is_id(text):
        return Claim("id", text)
    return domain(text) if "." in text else slug(text)


def is_within(address: str | None, networks: list[ipaddress.IPv4Network | ipaddress.IPv6Network]) -> bool:
    try:
        parsed = ipaddress.ip_address(address or "")
    except ValueError:
        return False
    parsed = getattr(parsed, "ipv4_mapped", None) or parsed
    return any(parsed in network for network in networks)
