"""Celery's results and django-cacheops. test_kit.py starts the servers."""

import subprocess
import sys
import unittest

import tasks
from cacheops import cached
from celery.exceptions import TaskRevokedError, TimeLimitExceeded, WorkerLostError
from celery.result import AsyncResult
from django.apps import apps
from django.core.management import call_command

from reeve import ConfigError, WrongTenant, current_tenant
from reeve.django import get_reeve

run_as = get_reeve().run_as
groups = apps.get_model("auth.Group").objects


def setUpModule():
    for slug in "ab":
        with run_as(slug):
            call_command("migrate", verbosity=0)
    with run_as("a"):
        call_command("migrate", "auth", database="shared", verbosity=0)
    options = ["--concurrency=1", "--without-mingle", "--without-gossip"]
    worker = subprocess.Popen([sys.executable, "-m", "celery", "-A", "tasks", "worker", *options])
    unittest.addModuleCleanup(worker.wait)
    unittest.addModuleCleanup(worker.terminate)


class Results(unittest.TestCase):
    def test_another_tenant_cannot_read_a_result(self):
        with run_as("a"):
            sent = tasks.slug.delay()
            self.assertEqual(sent.get(60), "a")
        with run_as("b"):
            self.assertRaises(WrongTenant, AsyncResult(sent.id).get, 60)
            self.assertRaises(WrongTenant, lambda: AsyncResult(sent.id).result)
        self.assertEqual(AsyncResult(sent.id).get(60), "a")

    def test_a_chosen_id_must_name_the_tenant(self):
        for slug in "ab":
            with run_as(slug) as tenant:
                self.assertRaises(ConfigError, tasks.slug.apply_async, task_id="report-1")
                self.assertEqual(tasks.slug.apply_async(task_id=f"{tenant.id}-report-1").get(60), slug)

    def test_the_main_process_records_failures_as_the_tenant(self):
        with run_as("a"):
            self.assertRaises(TaskRevokedError, tasks.hang.apply_async(countdown=0.2, expires=0.1).get, 60)
            self.assertRaises(WorkerLostError, tasks.crash.delay().get, 60)
            self.assertRaises(TimeLimitExceeded, tasks.hang.apply_async(time_limit=1).get, 60)


class Cacheops(unittest.TestCase):
    def test_each_tenant_has_its_own_entries(self):
        function = cached(timeout=600)(lambda: current_tenant().slug)
        for slug in "ab":
            with run_as(slug):
                groups.create(pk=1, name=slug)
        for slug in "abab":
            with run_as(slug):
                self.assertEqual([groups.first().name, groups.get(pk=1).name, function()], [slug] * 3)
                # `update` invalidates nothing, so the second round shows that the cache is in use.
                groups.update(name="changed")

    def test_a_write_to_a_shared_database_invalidates_for_all_tenants(self):
        for count, slug in enumerate("aba"):
            with run_as(slug):
                self.assertEqual([groups.using("shared").count(), len(groups.using("shared"))], [count] * 2)
            groups.using("shared").create(name=count)
