"""Looks up the OIDs of extensions' types. Django caches them by alias, but each database has its own."""

from typing import Any
from weakref import WeakKeyDictionary

from django.apps import apps
from django.db import connections

from ._client import is_per_tenant

Oids = tuple[tuple[int, ...], tuple[int, ...]]

# By connection, not by tenant: a move or a restore changes the OIDs.
_found: WeakKeyDictionary[Any, dict[str, Oids]] = WeakKeyDictionary()


def install() -> None:
    if apps.is_installed("django.contrib.postgres"):
        from django.contrib.postgres import operations, signals

        for type_name in ("hstore", "citext"):
            name = f"get_{type_name}_oids"
            lookup = _Lookup(type_name, getattr(signals, name))
            for module in (signals, operations):
                setattr(module, name, lookup)


class _Lookup:
    def __init__(self, type_name: str, by_alias: Any) -> None:
        self._type_name = type_name
        self._by_alias = by_alias

    def __call__(self, alias: str) -> Oids:
        from django.contrib.postgres.signals import get_type_oids

        if not is_per_tenant(alias):
            return self._by_alias(alias)  # type: ignore[no-any-return]
        connections[alias].ensure_connection()
        if self._type_name not in (found := _found.setdefault(connections[alias].connection, {})):
            found[self._type_name] = get_type_oids(alias, self._type_name)
        return found[self._type_name]

    def cache_clear(self) -> None:
        """A migration that creates an extension calls it."""
        self._by_alias.cache_clear()
        _found.clear()
