"""Reads REEVE_PUBLIC_HOSTS: the hosts that have no tenant, and the URLconf that each of them serves."""

from django.conf import settings
from django.http.request import split_domain_port

from ..errors import ConfigError

EXAMPLE = 'REEVE_PUBLIC_HOSTS must look like {"www.example.com": "public.urls"}'


class PublicHosts:
    def __init__(self) -> None:
        setting = getattr(settings, "REEVE_PUBLIC_HOSTS", {})
        if not isinstance(setting, dict) or not all(isinstance(text, str) for pair in setting.items() for text in pair):
            raise ConfigError(EXAMPLE)
        for host in setting:
            # A pattern would hide the domains of tenants.
            if host.startswith(".") or not _name(host):
                raise ConfigError(f"{host!r} is not one host's name in ASCII; {EXAMPLE}")
        self._urlconfs: dict[str, str] = {_name(host): urlconf for host, urlconf in setting.items()}

    def __bool__(self) -> bool:
        return bool(self._urlconfs)

    def urlconf(self, host: str | None) -> str | None:
        return self._urlconfs.get(_name(host or ""))


def _name(host: str) -> str:
    return split_domain_port(host)[0]
