"""Finds installed libraries that keep state outside the tenant's database, and that the package does not protect."""

import sys
from collections.abc import Iterator
from importlib.util import find_spec

from ._probe import Finding

JOBS = "its jobs lose their tenant; send current_tenant().id with each job, and use run_as in it"
KEYS = "tenants share its keys; put current_tenant().id into them"
SEARCH = "tenants share its indexes; put current_tenant().id into their names"
LOGINS = "its logins are valid at every tenant; sign them with tenant_secret, or call require_tenant"

# By the name of the module. Not those that other packages often depend on, such as redis and jwt.
MODULES = {
    JOBS: ("apscheduler", "arq", "background_task", "django_q", "dramatiq", "huey", "procrastinate", "rq", "taskiq"),
    KEYS: ("aiocache", "cashews", "defender", "fastapi_cache", "fastapi_limiter", "flask_caching", "slowapi"),
    SEARCH: ("django_elasticsearch_dsl", "django_opensearch_dsl", "haystack"),
    LOGINS: (
        *("authx", "fastapi_login", "fastapi_users", "graphql_jwt", "litestar", "ninja_jwt", "quart"),
        *("rest_framework_jwt", "starsessions"),
    ),
}


def find() -> Iterator[Finding]:
    """Goes by what is installed, because an application may import a library only after its start."""
    for remedy, modules in MODULES.items():
        for module in modules:
            if module in sys.modules or find_spec(module):
                yield Finding(module, "not protected", remedy)
