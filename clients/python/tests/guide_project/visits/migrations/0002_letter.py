"""A data migration that also writes outside the database, under the same names for every tenant."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

from django.core.cache import cache
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django.db import migrations

from reeve import current_tenant


def write(*_: Any) -> None:
    slug = current_tenant().slug
    default_storage.save("letter.txt", ContentFile(slug.encode()))
    with ThreadPoolExecutor() as threads:
        threads.submit(cache.set, "letter", slug).result()


class Migration(migrations.Migration):
    dependencies = (("visits", "0001_initial"),)
    operations = (migrations.RunPython(write),)
