"""Tests that know nothing of tenants. Both pytest and `manage.py test` run them."""

from concurrent.futures import ThreadPoolExecutor

from django.db import connection
from django.test import TestCase, TransactionTestCase

from .models import Note


class Existing(TestCase):
    @classmethod
    def setUpTestData(cls) -> None:
        Note.objects.create(text="fever")

    def test_a_view_reads_the_tests_rows(self) -> None:
        self.assertContains(self.client.get("/notes"), "fever")

    async def test_also_under_asgi(self) -> None:
        self.assertContains(await self.async_client.get("/notes"), "fever")


class Committed(TransactionTestCase):
    def test_another_thread_reads_them(self) -> None:
        def count() -> int:
            try:
                return Note.objects.count()
            finally:
                connection.close()

        Note.objects.create(text="cough")
        with ThreadPoolExecutor() as threads:
            self.assertEqual(threads.submit(count).result(), 1)
