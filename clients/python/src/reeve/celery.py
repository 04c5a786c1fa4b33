"""Runs each Celery task as the tenant that sent it."""

import logging
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any

from celery import Celery, _state, signals
from celery.exceptions import Retry
from celery.worker.request import Request

from . import _startup
from ._celery_results import find_results, guard_results, refuse_shared_ids
from ._context import RequestContext, tenant_id_or_none
from ._probe import FIRST, Finding, acting_as, probe
from .client import Reeve, close_all
from .errors import ConfigError, Unavailable

__all__ = ["HEADER", "install"]

HEADER = "reeve_tenant"
"""The message header with the tenant's id. A sender without a tenant, such as Beat, may set it to a slug."""

# A tenant that is unavailable is tried again for an hour.
RETRY_PAUSE = 10
RETRIES_MAX = 360
RETRIES_HEADER = "reeve_retries"

# Each installed application, and its receiver of `task_prerun`.
_installed: dict[Celery, Callable[..., None]] = {}


def install(app: Celery, reeve: Reeve | None = None, *, strict: bool = False, shared: Collection[str] = ()) -> None:
    """Call it where the Celery application is created. In a Django project, `reeve` is the project's client.

    A worker checks the package's protections when it starts. With `strict`, the start also fails for an unprotected
    library, unless `shared` names that.
    """
    shared = _startup.names(shared)

    def enter(task: Any, **_: Any) -> None:
        request = task.request
        if task.app is not app or not (name := (request.headers or {}).get(HEADER)):
            return
        request.reeve_context = ExitStack()
        try:
            request.reeve_context.enter_context((reeve or _django_client()).run_as(name))
        except Exception as error:  # noqa: BLE001 (Celery would only log it, and run the task)
            request.reeve_error = error
            request.reeve_context.enter_context(RequestContext(None))

    def guard_tasks(**_: Any) -> None:
        for task in app.tasks.values():
            _fail_before_start(task)
        for method in ("on_timeout", "on_failure", "_announce_revoked", "_announce_cancelled"):
            _report_as_tenant(method, app, reeve)
        _enclose_receivers(enter)
        try:
            _startup.check(strict=strict, shared=shared)
        except ConfigError as error:
            # Celery would only log an Exception, and start.
            raise SystemExit(f"error: {error}") from None

    _installed[app] = enter
    guard_results()
    refuse_shared_ids(app)
    signals.before_task_publish.connect(_add_header)
    signals.worker_init.connect(guard_tasks, weak=False)
    # These two also enclose the task's handlers, and the sending of its callbacks and the rest of its chain.
    signals.task_prerun.connect(enter, weak=False)
    signals.task_postrun.connect(_leave)
    # A pool's process exits without running `atexit`.
    signals.worker_process_shutdown.connect(_close)


def _find() -> Iterator[Finding]:
    for app in list(_state._get_active_apps()):
        if app in _installed:
            remedy = "a receiver of Celery's signals that reeve.celery.install connected was disconnected; keep it"
            yield probe("Celery's tasks", partial(_tasks_keep_tenant, app), remedy)
            yield from find_results(app)
        # Celery creates the application `default` by itself.
        elif app.main != "default":
            yield Finding("celery", "not protected", "its tasks lose their tenant; call reeve.celery.install(app)")


def _tasks_keep_tenant(app: Celery) -> bool:
    """It sends no signal, because the application's own receivers would take that for a real task."""
    headers: dict[str, Any] = {}
    with acting_as(FIRST):
        _add_header(headers)
    sent = (signals.before_task_publish, signals.task_prerun, signals.task_postrun)
    own: list[object] = [_add_header, _installed[app], _leave]
    is_connected = all(receiver in signal._live_receivers(None) for signal, receiver in zip(sent, own, strict=True))
    return is_connected and headers == {HEADER: FIRST.id}


def _django_client() -> Reeve:
    from .django import get_reeve

    return get_reeve()


def _add_header(headers: dict[str, Any], **_: Any) -> None:
    if tenant_id := tenant_id_or_none():
        headers.setdefault(HEADER, tenant_id)


def _leave(task: Any, **_: Any) -> None:
    if context := vars(task.request).pop("reeve_context", None):
        context.close()


def _enclose_receivers(enter: Callable[..., None]) -> None:
    """Celery calls receivers in the order of their connection. The application's own must run as the tenant."""
    signals.task_prerun.receivers.sort(key=lambda entry: entry[1] is not enter)
    signals.task_prerun.sender_receivers_cache.clear()
    signals.task_postrun.disconnect(_leave)
    signals.task_postrun.connect(_leave)


def _close(**_: Any) -> None:
    close_all()


def _report_as_tenant(method: str, app: Celery, reeve: Reeve | None) -> None:
    """The worker's main process stores the result, and calls the errbacks, of a task that was killed or revoked."""
    original = getattr(Request, method)

    def report(request: Any, *args: Any, **options: Any) -> Any:
        name = request.request_dict.get(HEADER)
        with ExitStack() as context:
            # With `return_ok`, the task's own process has reported the failure.
            if name and request.app is app and not options.get("return_ok"):
                try:
                    context.enter_context((reeve or _django_client()).run_as(name))
                except Exception as error:  # noqa: BLE001 (the worker must still acknowledge the task)
                    logging.getLogger("reeve").warning("task %s ends without its tenant: %s", request.id, error)
            return original(request, *args, **options)

    setattr(Request, method, report)


def _fail_before_start(task: Any) -> None:
    """Makes the task raise the error that kept it from entering its tenant, before its body runs."""
    original: Callable[..., None] = type(task).before_start
    if getattr(original, "is_reeve_guard", False):
        return

    def before_start(self: Any, *args: Any, **options: Any) -> None:
        error: Exception | None = vars(self.request).pop("reeve_error", None)
        if isinstance(error, Unavailable):
            _send_again(self, error)
        if error:
            raise error
        original(self, *args, **options)

    before_start.is_reeve_guard = True  # type: ignore[attr-defined]
    type(task).before_start = before_start


def _send_again(task: Any, error: Unavailable) -> None:
    """Not `task.retry`, which would use up the task's own retries."""
    request = task.request
    retries = request.headers.get(RETRIES_HEADER, 0)
    if retries < RETRIES_MAX and not request.is_eager:
        again = task.signature_from_request(countdown=RETRY_PAUSE, retries=request.retries)
        again.apply_async(headers={**request.headers, RETRIES_HEADER: retries + 1})
        raise Retry(exc=error, when=RETRY_PAUSE)
