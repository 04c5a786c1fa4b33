"""With RECEIVER set, a `post_migrate` receiver queries the tenant's database, whichever database was migrated."""

import os
from typing import Any

from django.apps import AppConfig
from django.db import connection
from django.db.models.signals import post_migrate


def query_tenant(**_: Any) -> None:
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")


class Catalog(AppConfig):
    name = "catalog"

    def ready(self) -> None:
        if os.environ.get("RECEIVER"):
            post_migrate.connect(query_tenant, sender=self)
