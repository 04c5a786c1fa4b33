"""Lets one implementation serve threads and asyncio.

Shared code is written as coroutines that take a `Wait`. With `blocking` they never suspend, so `run_blocking` can run
them without an event loop.
"""

import asyncio
import threading
import weakref
from collections.abc import Coroutine
from concurrent.futures import Future
from functools import partial
from typing import Any, Protocol, TypeVar

from . import _gevent

T = TypeVar("T")


class Wait(Protocol):
    async def __call__(self, future: Future[T], timeout: float | None = None) -> T: ...


async def blocking(future: Future[T], timeout: float | None = None) -> T:
    return future.result(timeout)


async def suspending(future: Future[T], timeout: float | None = None) -> T:
    return await asyncio.wait_for(asyncio.wrap_future(future), timeout)


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    coroutine.close()
    raise RuntimeError("a blocking call was suspended")


class _Loop(asyncio.SelectorEventLoop):
    """Knows its connections, so that a stop need not wait for each node's part of the TLS shutdown."""

    def __init__(self) -> None:
        super().__init__(_gevent.selector() if _gevent.is_patched() else None)
        self.transports: weakref.WeakSet[asyncio.Transport] = weakref.WeakSet()

    async def create_connection(self, *args: Any, **options: Any) -> Any:
        transport, protocol = await super().create_connection(*args, **options)
        self.transports.add(transport)
        return transport, protocol


class Background:
    """A thread with an event loop, for everything that talks to the registry."""

    def __init__(self) -> None:
        self._loop = _Loop()
        run = partial(_gevent.run_forever, self._loop) if _gevent.is_patched() else self._loop.run_forever
        self._thread = threading.Thread(target=run, name="reeve", daemon=True)
        self._thread.start()

    def submit(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    def stop(self) -> None:
        self.submit(self._cancel_tasks()).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _cancel_tasks(self) -> None:
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for transport in list(self._loop.transports):
            transport.abort()
        await asyncio.sleep(0)
