"""Prints what the data migration wrote for this tenant, and a shared row."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

from catalog.models import Drug
from django.apps import apps
from django.core.cache import cache
from django.core.files.storage import default_storage
from django.core.management import BaseCommand, CommandError

from reeve import NoTenant, current_tenant
from reeve.django import get_reeve


class Command(BaseCommand):
    def handle(self, *args: Any, **options: Any) -> None:
        prescriptions = apps.get_model("visits.Prescription").objects
        prescriptions.create(drug=Drug.objects.get_or_create(name="aspirin")[0])
        drugs = [one.drug.name for one in prescriptions.prefetch_related("drug")]
        with ThreadPoolExecutor() as threads, default_storage.open("letter.txt") as file:
            self.stdout.write(f"{file.read().decode()} {threads.submit(cache.get, 'letter').result()} {drugs}")
            # From here on, a thread without a context may be working for either tenant.
            with get_reeve().run_as("c" if current_tenant().slug == "a" else "a"):
                assert isinstance(threads.submit(current_tenant).exception(), NoTenant)
        if current_tenant().slug == "b":
            raise CommandError("no letter for b")
