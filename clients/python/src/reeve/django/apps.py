"""`reeve.django` in INSTALLED_APPS adds the commands `as_tenant` and `for_each_tenant`, and adapts Django early."""

from django.apps import AppConfig

from . import _setup


class ReeveConfig(AppConfig):
    name = "reeve.django"
    label = "reeve"

    def ready(self) -> None:
        _setup.install()
