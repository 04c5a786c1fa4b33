"""`reeve.django` in INSTALLED_APPS adds the command `as_tenant`, and adapts Django as soon as it has started."""

from django.apps import AppConfig

from . import _setup


class ReeveConfig(AppConfig):
    name = "reeve.django"
    label = "reeve"

    def ready(self) -> None:
        _setup.install()
