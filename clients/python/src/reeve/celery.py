"""Runs each Celery task as the tenant that sent it."""

import logging
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from celery import Celery, signals
from celery.exceptions import Retry
from celery.worker.request import Request

from ._celery_results import guard_results, refuse_shared_ids
from ._context import RequestContext, tenant_id_or_none
from .client import Reeve, close_all
from .errors import Unavailable

__all__ = ["HEADER", "install"]

HEADER = "reeve_tenant"
"""The message header with the tenant's id. A sender without a tenant, such as Beat, may set it to a slug."""

# A tenant that is unavailable is tried again for an hour.
RETRY_PAUSE = 10
RETRIES_MAX = 360
RETRIES_HEADER = "reeve_retries"


def install(app: Celery, reeve: Reeve | None = None) -> None:
    """Call it where the Celery application is created. In a Django project, `reeve` is the project's client."""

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

    guard_results()
    refuse_shared_ids(app)
    signals.before_task_publish.connect(_add_header)
    signals.worker_init.connect(guard_tasks, weak=False)
    # These two also enclose the task's handlers, and the sending of its callbacks and the rest of its chain.
    signals.task_prerun.connect(enter, weak=False)
    signals.task_postrun.connect(_leave)
    # A pool's process exits without running `atexit`.
    signals.worker_process_shutdown.connect(_close)


def _django_client() -> Reeve:
    from .django import get_reeve

    return get_reeve()


def _add_header(headers: dict[str, Any], **_: Any) -> None:
    if tenant_id := tenant_id_or_none():
        headers.setdefault(HEADER, tenant_id)


def _leave(task: Any, **_: Any) -> None:
    if context := vars(task.request).pop("reeve_context", None):
        context.close()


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
