"""Checks the protections when a process starts, and logs which hold."""

import logging
import sys
from collections.abc import Collection, Iterator
from dataclasses import replace

from . import _libraries, _starlette
from ._probe import Finding
from .errors import ConfigError

UNPROTECTED = ("broken", "not protected")

log = logging.getLogger("reeve")
# Django, Channels and Celery may each run the check in one process.
_logged: set[str] = set()


def check(*, strict: bool = False, shared: Collection[str] = (), is_server: bool = True) -> None:
    """Raises `ConfigError` for a broken protection, and with `strict` for anything unprotected that is not in `shared`.

    A process that is not a server logs the list only if something is unprotected.
    """
    findings, how_to_exempt = list(_find()), 'the option shared=["NAME"]'
    if _uses_django():
        from .django import _client, _probes

        findings[:0] = _probes.find()
        strict, shared = strict or _client.is_strict(), [*shared, *_client.shared("libraries")]
        how_to_exempt = 'REEVE_SHARED = {"libraries": ["NAME"]}'
    findings = [
        replace(one, state="exempted") if one.state == "not protected" and one.name in shared else one
        for one in dict.fromkeys(findings)
    ]
    unprotected = [one for one in findings if one.state in UNPROTECTED]
    if is_server or unprotected:
        _log(_list(findings), logging.WARNING if unprotected else logging.INFO)
    if broken := [one for one in unprotected if one.state == "broken"]:
        raise ConfigError(f"tenants would share data, because a protection does not hold:{_remedies(broken)}")
    if strict and unprotected:
        raise ConfigError(
            f"strict mode refuses to start with what is not protected:{_remedies(unprotected)}\n"
            f"Once a library keeps your tenants apart, exempt it with {how_to_exempt}"
        )


def warn(text: str) -> None:
    _log(text, logging.WARNING)


def names(shared: Collection[str]) -> Collection[str]:
    if isinstance(shared, str):
        raise ConfigError(f'shared must be a list of names, such as ["{shared}"]')
    return shared


def _uses_django() -> bool:
    if "reeve.django" not in sys.modules:
        return False
    from .django import _setup

    return _setup.install_if_ready()


def _find() -> Iterator[Finding]:
    yield from _starlette.find()
    if "celery.app.base" in sys.modules:
        from . import celery

        yield from celery._find()
    if "reeve.sqlalchemy" in sys.modules:
        from . import sqlalchemy

        yield sqlalchemy._find()
    yield from _libraries.find()


def _list(findings: list[Finding]) -> str:
    protected, exempted = (
        ", ".join(one.name for one in findings if one.state == state) for state in ("protected", "exempted")
    )
    unprotected = ", ".join(f"{one.name} ({one.remedy})" for one in findings if one.state in UNPROTECTED)
    return (
        f"Reeve's tenant isolation\n  protected: {protected or 'none'}\n  exempted: {exempted or 'none'}\n"
        f"  not protected: {unprotected or 'none'}"
    )


def _remedies(findings: list[Finding]) -> str:
    return "".join(f"\n  {one.name}: {one.remedy}" for one in findings)


def _log(text: str, level: int) -> None:
    if text not in _logged:
        _logged.add(text)
        # Django and Uvicorn give this logger no handler, and Python then shows only warnings.
        if level < logging.WARNING and not log.level and not log.hasHandlers():
            print(text, file=sys.stderr)
        else:
            log.log(level, "%s", text)
