"""Keeps the catalog current from the registry's watch stream."""

import asyncio
import logging
import math
import random
import time
from dataclasses import replace
from typing import Any

from grpclib import GRPCError, Status

from ._catalog import Catalog, Resolution
from ._registry import CONNECTION_ERRORS, Registry, describe

# An idle stream has a bookmark every second.
SILENCE_MAX = 3.0
NODE_STALENESS_MAX = 5.0
RETRY_PAUSE_MAX = 2.0

log = logging.getLogger("reeve")


class Watch:
    def __init__(self, catalog: Catalog, network: str) -> None:
        self.revision = 0
        """The catalog has every change up to this one. 0: it has not been listed."""
        self.error: str | None = None
        self._catalog = catalog
        self._network = network
        self._confirmed = -math.inf
        self._resume_after = 0

    def age(self) -> float:
        """For how long the catalog may have been missing changes, in seconds."""
        return time.monotonic() - self._confirmed

    async def run(self, registry: Registry) -> None:
        pause = 0.0
        while True:
            confirmed = self._confirmed
            try:
                request = {"after_revision": self._resume_after, "network": self._network, "external_ca_once": True}
                async with registry.stream("ResolverService/Watch", **request) as stream:
                    await self._follow(stream)
            except (GRPCError, *CONNECTION_ERRORS) as error:
                self._note(error)
            pause = 0.05 if self._confirmed > confirmed else min(2 * pause + 0.05, RETRY_PAUSE_MAX)
            await asyncio.sleep(pause * random.uniform(0.5, 1))

    def _note(self, error: Exception) -> None:
        # The first failure is what a restart of a node, or a renewed certificate, costs.
        if self.error is not None and self.error != describe(error) and self.age() > NODE_STALENESS_MAX:
            log.warning("the watch of the registry failed: %s", describe(error))
        self.error = describe(error)
        if isinstance(error, GRPCError) and error.status in (Status.UNAUTHENTICATED, Status.PERMISSION_DENIED):
            self.revision, self._resume_after, self._confirmed = 0, 0, -math.inf
            self._catalog.replace([], math.inf)

    async def _follow(self, stream: Any) -> None:
        listed: list[Resolution] = []
        sent_roots: dict[bytes, str] = {}
        useful = time.monotonic()
        while True:
            async with asyncio.timeout(SILENCE_MAX):
                response = await stream.recv_message()
            if response is None:
                return
            event = response.WhichOneof("event")
            if event == "initial":
                listed.append(Resolution.of(response.initial, 0, sent_roots))
            elif event == "initial_done":
                self._replace(listed, response.initial_done.revision)
                listed = []
            elif event == "delta":
                self._apply(response.delta, sent_roots)
            elif event == "bookmark" and not self._confirm(response.bookmark.freshness):
                if time.monotonic() - useful > NODE_STALENESS_MAX:
                    raise ConnectionError("the node has no contact with a quorum")
                continue
            elif event in ("lagged", "compacted"):
                if event == "compacted":
                    self._resume_after = 0
                return await stream.cancel()  # type: ignore[no-any-return]
            useful = time.monotonic()

    def _replace(self, listed: list[Resolution], revision: int) -> None:
        if revision < self.revision:
            raise ConnectionError("the node is behind")
        self._catalog.replace((replace(resolution, revision=revision) for resolution in listed), revision)
        self.revision = self._resume_after = revision

    def _apply(self, delta: Any, sent_roots: dict[bytes, str]) -> None:
        for tenant_id in delta.removed_tenant_ids:
            self._catalog.remove(tenant_id, delta.revision)
        for wire in delta.changed:
            self._catalog.put(Resolution.of(wire, delta.revision, sent_roots))
        self.revision = self._resume_after = delta.revision

    def _confirm(self, freshness: Any) -> bool:
        if not freshness.HasField("staleness") or not self._resume_after:
            return False
        staleness = freshness.staleness.ToMilliseconds() / 1000
        self.revision = self._resume_after = max(self.revision, freshness.revision)
        self._confirmed = max(self._confirmed, time.monotonic() - staleness)
        self.error = None
        return bool(staleness <= NODE_STALENESS_MAX)
