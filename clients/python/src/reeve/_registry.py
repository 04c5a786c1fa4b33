"""Calls the registry, and moves on to the next node when one fails."""

import asyncio
import random
import re
import ssl
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

# grpclib decodes an error's details only if their class is loaded.
from google.rpc import error_details_pb2
from grpclib import GRPCError, Status
from grpclib.client import Channel, Stream
from grpclib.const import Cardinality
from grpclib.exceptions import ProtocolError, StreamTerminatedError
from h2.exceptions import H2Error

from . import _wire
from .errors import ConfigError, Unavailable

Node = tuple[str, int]

CALL_TIMEOUT = 5.0
ATTEMPT_TIMEOUT = 2.5
RETRY_PAUSE = 0.1
RETRIED = {Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.RESOURCE_EXHAUSTED, Status.ABORTED, Status.CANCELLED}
CONNECTION_ERRORS = (OSError, StreamTerminatedError, ProtocolError, H2Error)


def parse_nodes(nodes: str | Sequence[str]) -> list[Node]:
    parsed = []
    for text in re.split(r"[,\s]+", nodes.strip(", \t\r\n")) if isinstance(nodes, str) else nodes:
        match = re.fullmatch(r"(?:https://)?(?:\[([0-9a-fA-F:.]+)\]|([\w.-]+))(?::([0-9]{1,5}))?/?", text)
        if not match or not 0 < int(match[3] or 7400) < 65536:
            raise ConfigError(f"{text!r} is not a registry node's address; write HOST:PORT")
        parsed.append((match[1] or match[2], int(match[3] or 7400)))
    return parsed


def error_info(error: GRPCError) -> tuple[str, dict[str, str]]:
    """Reeve's reason and its metadata."""
    for detail in error.details or ():
        if isinstance(detail, error_details_pb2.ErrorInfo):
            return detail.reason, dict(detail.metadata)
    return "", {}


def describe(error: BaseException) -> str:
    return (error.message if isinstance(error, GRPCError) else str(error)) or type(error).__name__


class Registry:
    """Lives on the background loop."""

    def __init__(self, nodes: Sequence[Node], tls: ssl.SSLContext) -> None:
        self._nodes = random.sample(list(nodes), len(nodes))
        self._tls = tls
        self._channels: dict[Node, Channel] = {}
        self._retired: set[Channel] = set()

    def use(self, tls: ssl.SSLContext) -> None:
        """New calls present a new certificate. Those in flight have time to finish."""
        self._tls = tls
        for node in list(self._channels):
            self._retire(node)

    async def call(self, method: str, **fields: Any) -> Any:
        """Every method that this package calls can be repeated. A refusal is raised as `GRPCError`."""
        request_type, response_type = _wire.messages(method)
        deadline = time.monotonic() + CALL_TIMEOUT
        attempts = 0
        while True:
            node = self._nodes[0]
            request = self._channel(node).request(
                f"/reeve.v1.{method}", Cardinality.UNARY_UNARY, request_type, response_type, timeout=ATTEMPT_TIMEOUT
            )
            try:
                async with request as stream:
                    await stream.send_message(request_type(**fields), end=True)
                    response = await stream.recv_message()
                return response
            except (GRPCError, *CONNECTION_ERRORS) as error:
                if isinstance(error, GRPCError) and error.status not in RETRIED:
                    raise
                self._leave(node, error)
                attempts += 1
                if attempts >= len(self._nodes) and time.monotonic() >= deadline:
                    why = f"no registry node answers; {node[0]}:{node[1]}: {describe(error)}"
                    raise Unavailable(why, reason="REGISTRY_UNAVAILABLE") from error
            if attempts % len(self._nodes) == 0:
                await asyncio.sleep(RETRY_PAUSE * random.uniform(1, 3))

    @asynccontextmanager
    async def stream(self, method: str, **fields: Any) -> AsyncIterator[Stream[Any, Any]]:
        """A stream of responses from one node. After an error, the next stream comes from another."""
        request_type, response_type = _wire.messages(method)
        node = self._nodes[0]
        request = self._channel(node).request(
            f"/reeve.v1.{method}", Cardinality.UNARY_STREAM, request_type, response_type
        )
        try:
            async with request as stream:
                async with asyncio.timeout(ATTEMPT_TIMEOUT):
                    await stream.send_message(request_type(**fields), end=True)
                yield stream
        except (GRPCError, *CONNECTION_ERRORS) as error:
            self._leave(node, error)
            raise

    def close(self) -> None:
        for channel in [*self._channels.values(), *self._retired]:
            channel.close()

    def _channel(self, node: Node) -> Channel:
        if node not in self._channels:
            self._channels[node] = Channel(*node, ssl=self._tls)
        return self._channels[node]

    def _leave(self, node: Node, error: Exception) -> None:
        if self._nodes[0] == node:
            self._nodes.append(self._nodes.pop(0))
        # The connection may be dead without a reset.
        if isinstance(error, TimeoutError):
            self._retire(node)

    def _retire(self, node: Node) -> None:
        if channel := self._channels.pop(node, None):
            self._retired.add(channel)
            asyncio.get_running_loop().call_later(2 * ATTEMPT_TIMEOUT, self._close_retired, channel)

    def _close_retired(self, channel: Channel) -> None:
        self._retired.discard(channel)
        channel.close()
