"""Keeps what Wagtail holds for the whole process from passing between tenants."""

import sys
from copy import copy
from functools import lru_cache
from typing import Any

from django.apps import apps


def install() -> None:
    if apps.is_installed("wagtail"):
        _forget_content_types()
    if apps.is_installed("wagtail.admin"):
        _unshare_parser()


def _forget_content_types() -> None:
    """Their ids can differ between tenants. Django's own cache of them is split."""
    from wagtail.permission_policies.base import BaseDjangoAuthPermissionPolicy as Policy

    if look_up := getattr(vars(Policy).get("_content_type"), "real_func", None):
        Policy._content_type = property(look_up)
    if apps.is_installed("wagtail.contrib.forms"):
        from wagtail.contrib.forms import utils

        # Callers may use `cache_clear`.
        uncached = lru_cache(maxsize=0)(getattr(utils.get_form_types, "__wrapped__", utils.get_form_types))
        for module in (utils, sys.modules.get("wagtail.contrib.forms.views")):
            if module:
                vars(module)["get_form_types"] = uncached


def _unshare_parser() -> None:
    """All threads use a rich text field's one HTML parser, so an editor could get another request's text."""
    from wagtail.admin.rich_text.converters.contentstate import ContentstateConverter

    convert = ContentstateConverter.from_database_format

    def from_database_format(converter: Any, html: str) -> Any:
        own = copy(converter)
        # The conversion starts by replacing the parser's state, so a shallow copy is enough.
        if parser := getattr(own, "html_to_contentstate_handler", None):
            own.html_to_contentstate_handler = copy(parser)
        return convert(own, html)

    ContentstateConverter.from_database_format = from_database_format
