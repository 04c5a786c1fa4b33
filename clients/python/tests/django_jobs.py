"""Run by test_fleet.py in the example's folder, because Django is configured once per process."""

import asyncio
import json
import os
import unittest

import django
from django.conf import settings
from django.core.handlers.asgi import ASGIHandler
from django.core.management import CommandError, call_command
from django.db import connection, transaction

from reeve import NoTenant, Reeve

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
settings.REEVE = reeve = Reeve(max_connections=2, timeout=120)
django.setup()
Visit = django.apps.apps.get_model("visits", "Visit")
check = unittest.TestCase()


def database(_=None):
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_database()")
        return cursor.fetchone()[0]


ids = {tenant.slug: tenant.id for tenant in reeve.tenants()}
check.assertRaises(NoTenant, Visit.objects.count)
check.assertEqual(reeve.for_each_tenant(database, concurrency=3), ids)
with reeve.run_as("a"):
    check.assertEqual(database(), ids["a"])
    cursor = connection.cursor()
    with reeve.run_as("b"):
        check.assertRaises(NoTenant, cursor.execute, "SELECT 1")
        check.assertEqual(database(), ids["b"])
    with transaction.atomic():
        check.assertEqual(database(), ids["a"])
        with reeve.run_as("b"):
            check.assertRaises(NoTenant, database)
check.assertRaises(NoTenant, database)

ContentType = django.apps.apps.get_model("contenttypes", "ContentType")
with reeve.run_as("c"):
    ContentType.objects.filter(model="visit").delete()
    own_type = ContentType.objects.create(app_label="visits", model="visit")
    for number in range(3):
        Visit.objects.create(mrn=f"job-{number}")
    copied = 0
    for visit in Visit.objects.filter(mrn__startswith="job").iterator(chunk_size=1):
        with reeve.run_as("b"):
            check.assertNotEqual(ContentType.objects.get_for_model(Visit).pk, own_type.pk)
            check.assertEqual(database(), ids["b"])
            for method in (visit.save, visit.delete, visit.refresh_from_db):
                check.assertRaises(NoTenant, method)
        copied += 1
    check.assertEqual(copied, 3)
    visit.save()
    check.assertEqual(ContentType.objects.get_for_model(Visit).pk, own_type.pk)
check.assertRaisesRegex(CommandError, "reeve psql", call_command, "dbshell")


async def get(host):
    """A request under ASGI, where Django runs the view in another thread."""
    scope = {"type": "http", "method": "GET", "path": "/visits", "headers": [(b"host", host.encode())]}
    received, sent = asyncio.Queue(), asyncio.Queue()
    received.put_nowait({"type": "http.request"})
    await ASGIHandler()(scope, received.get, sent.put)
    return sent.get_nowait()["status"], json.loads(sent.get_nowait()["body"]).get("hospital")


async def interleaved():
    return await asyncio.gather(*(get(f"{slug}.example") for slug in "abxab"))


check.assertEqual(asyncio.run(interleaved()), [(200, "a"), (200, "b"), (404, None), (200, "a"), (200, "b")])
with check.assertWarnsRegex(RuntimeWarning, "outside a tenant's context"):
    call_command("makemigrations", check=True, dry_run=True)
