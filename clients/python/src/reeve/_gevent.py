"""Runs the background event loop in a process that gevent has patched, where threads are greenlets."""

import asyncio
import os
import select
import selectors
import sys
import threading
import time
from collections.abc import Callable
from functools import cache
from typing import Any

from .errors import ConfigError

_ident_at_import = threading.get_ident
_loops: dict[object, asyncio.AbstractEventLoop] = {}


def is_patched() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_module_patched("threading"))


def check_patch_order() -> None:
    """Locks and thread-local connections from before the patch would be shared by all greenlets."""
    if is_patched() and threading.get_ident is not _ident_at_import:
        raise ConfigError(
            "gevent patched this process after reeve was imported; start Gunicorn without --preload, or call "
            "gevent.monkey.patch_all() in the first line of gunicorn.conf.py"
        )


def poll() -> Any:
    """A `select.poll` that does not switch to another greenlet."""
    return (sys.modules["gevent.monkey"].get_original("select", "poll") if is_patched() else select.poll)()


def selector() -> selectors.BaseSelector:
    """Unlike a thread, a greenlet survives a fork. In the child, this selector keeps it off the parent's sockets."""
    chosen, pid = selectors.DefaultSelector(), os.getpid()
    wait = chosen.select

    def wait_in_parent(timeout: float | None = None) -> Any:
        events = wait(timeout)
        while os.getpid() != pid:
            time.sleep(3600)
        return events

    chosen.select = wait_in_parent  # type: ignore[method-assign]
    return chosen


def run_forever(loop: asyncio.AbstractEventLoop) -> None:
    """Hides the loop from other greenlets. Django refuses to query where asyncio reports a running loop."""
    import greenlet

    _follow_switches()
    _loops[greenlet.getcurrent()] = loop
    try:
        loop.run_forever()
    finally:
        del _loops[greenlet.getcurrent()]


@cache
def _follow_switches() -> None:
    import greenlet

    def trace(event: str, greenlets: tuple[Any, Any]) -> None:
        origin, target = greenlets
        if origin in _loops or target in _loops:
            asyncio._set_running_loop(_loops.get(target))
        if previous:
            previous(event, greenlets)

    previous: Callable[..., None] | None = greenlet.settrace(trace)
