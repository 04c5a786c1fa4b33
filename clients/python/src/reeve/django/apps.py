"""`reeve.django` in INSTALLED_APPS adds the command `as_tenant`."""

from django.apps import AppConfig


class ReeveConfig(AppConfig):
    name = "reeve.django"
    label = "reeve"
