"""Keeps what Django holds in memory from passing between tenants: model instances, and its own caches of rows."""

from collections.abc import Iterator, MutableMapping
from typing import Any

from django.apps import apps
from django.db import router
from django.db.models import Model, signals

from .._context import tenant_id_or_none
from ..errors import NoTenant
from ._client import is_per_tenant


def install() -> None:
    """Called before the first connection, when no row has been read yet."""
    signals.post_init.connect(_mark)
    signals.post_save.connect(_mark)
    router.routers.insert(0, _Guard())
    if apps.is_installed("django.contrib.contenttypes"):
        _split_content_types()
    if apps.is_installed("django.contrib.sites"):
        _split_sites()


def _mark(instance: Model, **_: Any) -> None:
    vars(instance._state)["reeve_tenant"] = tenant_id_or_none()


class _Guard:
    """A router that chooses nothing. Django shows it each instance that it saves, deletes or follows a relation from."""

    def db_for_read(self, model: type[Model], instance: Model | None = None, **_: Any) -> None:
        if instance is None or instance._state.adding or instance._state.db is None:
            return
        owner = vars(instance._state).get("reeve_tenant")
        # Without a tenant a query fails anyway, and a helper thread may assign the instance to a relation.
        if is_per_tenant(instance._state.db) and owner and tenant_id_or_none() not in (None, owner):
            raise NoTenant(f"this {type(instance).__name__} was loaded as another tenant; create a new one to copy it")

    db_for_write = db_for_read


def _split_content_types() -> None:
    """Their ids can differ between tenants, and permissions and generic relations store them."""
    from django.contrib.contenttypes.models import ContentTypeManager

    def own(manager: Any) -> Any:
        return vars(manager)["_cache"].setdefault(("tenant", tenant_id_or_none()), {})

    def replace(manager: Any, value: Any) -> None:
        vars(manager)["_cache"] = value

    ContentTypeManager._cache = property(own, replace)  # type: ignore[attr-defined]


class _PerTenant(MutableMapping[Any, Any]):
    def __init__(self) -> None:
        self._all: dict[str | None, dict[Any, Any]] = {}

    def _own(self) -> dict[Any, Any]:
        return self._all.setdefault(tenant_id_or_none(), {})

    def __getitem__(self, key: Any) -> Any:
        return self._own()[key]

    def __setitem__(self, key: Any, value: Any) -> None:
        self._own()[key] = value

    def __delitem__(self, key: Any) -> None:
        del self._own()[key]

    def __iter__(self) -> Iterator[Any]:
        return iter(self._own())

    def __len__(self) -> int:
        return len(self._own())


def _split_sites() -> None:
    from django.contrib.sites import models

    def clear(_: Any = None) -> None:
        vars(models)["SITE_CACHE"] = _PerTenant()

    clear()
    models.SiteManager.clear_cache = clear  # type: ignore[method-assign, assignment]
