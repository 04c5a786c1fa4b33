"""Runs another management command as a tenant."""

import argparse
from typing import Any

from django.core.management import BaseCommand, CommandError, CommandParser, execute_from_command_line

from ...._context import dedicate_process
from ....errors import ReeveError
from ..._client import get_reeve


class Command(BaseCommand):
    help = "Runs a command as one tenant, for example: as_tenant cho-ray createsuperuser"
    requires_system_checks = ()

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("tenant", help="its slug, id or domain")
        parser.add_argument("command", nargs=argparse.REMAINDER)

    def handle(self, *args: Any, tenant: str, command: list[str], **options: Any) -> None:
        if not command:
            raise CommandError("name a command after the tenant")
        try:
            with get_reeve().run_as(tenant) as current:
                # With `call_command`, the process may be a server whose other threads work for other tenants.
                if self._called_from_command_line:  # type: ignore[attr-defined]
                    dedicate_process(current)
                execute_from_command_line(["manage.py", *command])
        except ReeveError as error:
            raise CommandError(error) from error
