"""Puts the tenant's id into cache keys and Channels' group names."""

from collections.abc import Callable
from hashlib import sha256
from importlib.util import find_spec
from typing import Any

from django.core.cache import CacheHandler, caches

from .._context import current_tenant, tenant_id_or_none
from ._client import shared

# Channels refuses longer names.
GROUP_LENGTH_MAX = 99


def split_caches() -> None:
    """Also splits what is built on them: cached pages, template fragments and sessions, and throttles."""
    create = CacheHandler.create_connection

    def create_split(handler: CacheHandler, alias: str) -> Any:
        return _split_cache(create(handler, alias), alias)

    CacheHandler.create_connection = create_split  # type: ignore[method-assign, assignment]
    for alias in caches:
        if hasattr(caches._connections, alias):  # type: ignore[attr-defined]
            _split_cache(caches[alias], alias)


def _split_cache(cache: Any, alias: str) -> Any:
    # Not `make_key`, which django-redis does not call, and not the prefix, which a KEY_FUNCTION may ignore.
    make_key = cache.key_func

    def make_own_key(key: Any, *args: Any, **options: Any) -> Any:
        made, tenant_id = make_key(key, *args, **options), tenant_id_or_none()
        # A KEY_FUNCTION that adds the id keeps its entries. An id in the key itself may come from a user.
        if tenant_id is None or (tenant_id in str(made) and tenant_id in str(make_key("key", *args, **options))):
            return made
        return f"{tenant_id}.{made}"

    if alias not in shared("caches"):
        cache.key_func = make_own_key
    return cache


def split_channel_groups() -> None:
    if find_spec("channels") is None or find_spec("channels.layers") is None:
        return
    from channels.layers import ChannelLayerManager, channel_layers

    make = ChannelLayerManager._make_backend

    def make_split(manager: Any, alias: str, config: Any) -> Any:
        return _split_layer(make(manager, alias, config), alias)

    ChannelLayerManager._make_backend = make_split
    for alias, layer in channel_layers.backends.items():
        _split_layer(layer, alias)


def _split_layer(layer: Any, alias: str) -> Any:
    def in_own_group(method: Callable[..., Any]) -> Callable[..., Any]:
        # Without a tenant it raises, because a message to another namespace would be lost without an error.
        async def call(group: str, *args: Any, **options: Any) -> Any:
            prefix = f"{current_tenant().id}."
            # The in-memory layer calls its own methods.
            own = prefix + group.removeprefix(prefix)
            if len(own) > GROUP_LENGTH_MAX:
                own = prefix + sha256(own.encode()).hexdigest()[:40]
            return await method(own, *args, **options)

        return call

    for name in ("group_add", "group_discard", "group_send"):
        if hasattr(layer, name) and alias not in shared("channel_layers"):
            setattr(layer, name, in_own_group(getattr(layer, name)))
    return layer
