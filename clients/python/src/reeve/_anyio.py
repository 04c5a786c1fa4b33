"""Adapts to AnyIO's worker threads, in which FastAPI and Starlette run sync endpoints and dependencies."""

import inspect
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

# What a worker thread calls to advance a dependency with `yield`, and a streamed body.
GENERATOR_STEPS = {("contextlib", "__enter__"), ("starlette.concurrency", "_next")}


def is_generator_step() -> bool:
    """Whether a worker thread is running a generator up to its next `yield`, in a context that is then discarded."""
    frame = inspect.currentframe() if "starlette" in sys.modules else None
    while frame and (caller := frame.f_back):
        if caller.f_globals.get("__name__", "").startswith("anyio."):
            return (frame.f_globals.get("__name__"), frame.f_code.co_name) in GENERATOR_STEPS
        frame = caller
    return False


@contextmanager
def extra_worker_thread() -> Iterator[None]:
    """Lets one more worker thread run while this one waits for a connection.

    A request that got its connection in a dependency needs a thread again for its endpoint. If all threads were waiting
    for connections, none would be released until the timeout.
    """
    is_added = "anyio.to_thread" in sys.modules and _add_threads(1)
    try:
        yield
    finally:
        if is_added:
            _add_threads(-1)


def _add_threads(count: int) -> bool:
    from anyio import from_thread, to_thread

    def add() -> None:
        to_thread.current_default_thread_limiter().total_tokens += count

    # It raises in any other thread.
    with suppress(RuntimeError):
        from_thread.run_sync(add)
        return True
    return False
