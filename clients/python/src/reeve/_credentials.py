"""Holds tenants' passwords, and tells the registry when one is no longer in use. A rotation waits for that."""

import asyncio
import itertools
import logging
import re
import secrets
import socket
import threading
from collections import OrderedDict
from dataclasses import dataclass, field

from grpclib import GRPCError

from ._registry import Registry
from ._waiting import Background
from .errors import Unavailable

RELEASE_ATTEMPTS = 20

log = logging.getLogger("reeve")


@dataclass(eq=False, slots=True)
class Credential:
    tenant_id: str
    role: str
    password: str = field(repr=False)
    version: int
    instance: str
    connections: int = 0
    is_dropped: bool = False


class Credentials:
    def __init__(self, background: Background, kept_max: int) -> None:
        self._background = background
        self._kept_max = kept_max
        self._lock = threading.Lock()
        self._current: OrderedDict[str, Credential] = OrderedDict()
        self._fetches: dict[str, asyncio.Task[None]] = {}
        self._unreleased: set[Credential] = set()
        self._registry: Registry | None = None
        # So that an operator can find this process. The end of a pod's name is what sets it apart.
        host = re.sub(r"[^\w-].*", "", socket.gethostname(), flags=re.ASCII)[-30:]
        # A name for each fetch: the registry takes an instance that has released everything for gone.
        prefix = f"{host}.reeve-{secrets.token_hex(8)}"
        self._instances = (f"{prefix}.{number}" for number in itertools.count())

    def take(self, tenant_id: str, version: int) -> Credential | None:
        """A password of at least this version, for one more connection."""
        self.drop_older(tenant_id, version)
        with self._lock:
            credential = self._current.get(tenant_id)
            if credential:
                credential.connections += 1
                self._current.move_to_end(tenant_id)
            return credential

    def give_back(self, credential: Credential) -> None:
        with self._lock:
            credential.connections -= 1
            self._release_if_unused(credential)

    def drop_older(self, tenant_id: str, version: float) -> None:
        with self._lock:
            credential = self._current.get(tenant_id)
            if credential and credential.version < version:
                self._drop(credential)

    async def fetch(self, registry: Registry, tenant_id: str) -> None:
        """Runs on the background loop. Concurrent callers share one call."""
        self._registry = registry
        if tenant_id not in self._fetches:
            task = self._fetches[tenant_id] = asyncio.create_task(self._fetch(registry, tenant_id))
            task.add_done_callback(lambda _: self._fetches.pop(tenant_id))
        await asyncio.shield(self._fetches[tenant_id])

    async def release_all(self) -> None:
        await asyncio.gather(*(self._release(credential, 1) for credential in self._unreleased.copy()))

    async def _fetch(self, registry: Registry, tenant_id: str) -> None:
        if tenant_id in self._current:
            return
        instance = next(self._instances)
        response = await registry.call("ResolverService/GetCredential", tenant_id=tenant_id, instance=instance)
        credential = Credential(tenant_id, response.role, response.password, response.version, instance)
        with self._lock:
            self._current[tenant_id] = credential
            self._unreleased.add(credential)
            if len(self._current) > self._kept_max:
                self._drop(next(iter(self._current.values())))

    def _drop(self, credential: Credential) -> None:
        del self._current[credential.tenant_id]
        credential.is_dropped = True
        self._release_if_unused(credential)

    def _release_if_unused(self, credential: Credential) -> None:
        if credential.is_dropped and credential.connections == 0 and credential in self._unreleased:
            self._background.submit(self._release(credential, RELEASE_ATTEMPTS))

    async def _release(self, credential: Credential, attempts: int) -> None:
        for _ in range(attempts):
            try:
                if self._registry and credential in self._unreleased:
                    await self._registry.call(
                        "ResolverService/AcknowledgeCredential",
                        tenant_id=credential.tenant_id,
                        version=credential.version + 1,
                        instance=credential.instance,
                    )
                break
            except GRPCError as error:
                # The tenant is gone, or this service may no longer see it.
                log.debug("the password of %s was not released: %s", credential.tenant_id, error.message)
                break
            except Unavailable:
                continue
        self._unreleased.discard(credential)
