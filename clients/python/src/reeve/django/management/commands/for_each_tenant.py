"""Runs another management command for every tenant."""

import argparse
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from django.core.management import BaseCommand, CommandError, CommandParser, get_commands, load_command_class
from django.utils.autoreload import get_child_arguments

from ...._tenant import Tenant
from ....errors import ReeveError
from ..._client import get_reeve
from ..._input import SharedInput


class Command(BaseCommand):
    help = "Runs a command for every active tenant, for example: for_each_tenant clearsessions"
    requires_system_checks = ()

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("--channel", help="only the tenants on this schema channel")
        parser.add_argument(
            "--label", action="append", default=[], metavar="NAME=VALUE", help="only the tenants with this label"
        )
        parser.add_argument("--include-copies", action="store_true", help="also the copies of `reeve restore --as`")
        parser.add_argument("--jobs", type=int, default=1, metavar="N", help="tenants at once (default: 1)")
        parser.add_argument("command", nargs=argparse.REMAINDER)

    def handle(self, *args: Any, command: list[str], jobs: int, **options: Any) -> None:
        if not self._called_from_command_line:  # type: ignore[attr-defined]
            raise CommandError("in code, use get_reeve().for_each_tenant(lambda _: call_command(…))")
        if not command or command[0] not in get_commands():
            raise CommandError(f"there is no command {command[0]}" if command else "name a command to run")
        if jobs < 1:
            raise CommandError("--jobs must be at least 1")
        stdin = SharedInput()
        _refuse_false_success(command, stdin)
        tenants = _select(options)
        # A process for each tenant, so that nothing that a command keeps in memory reaches the next tenant.
        own_arguments = get_child_arguments()
        program = [*map(str, own_arguments[: len(own_arguments) - len(sys.argv) + 1]), "as_tenant"]
        if options["pythonpath"]:
            program.append(f"--pythonpath={options['pythonpath']}")
        executor = ThreadPoolExecutor(jobs)
        try:
            statuses = list(executor.map(partial(self._run, program, command, stdin), tenants))
        finally:
            executor.shutdown(cancel_futures=True)
        if failed := [tenant.slug for tenant, status in zip(tenants, statuses, strict=True) if status]:
            raise CommandError(f"{command[0]} failed for {len(failed)} of {len(tenants)} tenants: {', '.join(failed)}")
        self.stderr.write(f"{command[0]} succeeded for {len(tenants)} of {len(tenants)} tenants", style_func=str)

    def _run(self, program: list[str], command: list[str], stdin: SharedInput, tenant: Tenant) -> int:
        with (
            stdin.pipe() as pipe,
            subprocess.Popen(
                [*program, tenant.id, *command],
                stdin=pipe,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                errors="replace",
            ) as process,
        ):
            for line in process.stdout or ():
                self.stdout.write(f"{tenant.slug} | {line}")
                self.stdout.flush()
        return process.returncode


def _refuse_false_success(command: list[str], stdin: SharedInput) -> None:
    """Django's own commands that would exit with 0 for every tenant, without having done what was asked."""
    name, *arguments = command
    if name not in ("createsuperuser", "dumpdata", "shell"):
        return
    parser = load_command_class(get_commands()[name], name).create_parser("manage.py", name)
    options = vars(parser.parse_args(arguments))
    if name == "createsuperuser" and options.get("interactive"):
        raise CommandError("createsuperuser cannot ask questions here; add --noinput")
    if name == "dumpdata" and options.get("output"):
        raise CommandError(
            f"each tenant would overwrite {options['output']}. For each tenant, run:\n"
            "  python manage.py as_tenant TENANT dumpdata -o TENANT.json"
        )
    # `shell` takes input that arrives late as typed at its prompt, where an error does not change the exit status.
    if name == "shell" and not options.get("command") and not stdin.read_all().strip():
        raise CommandError("shell has nothing to run; give it a script on standard input, or use -c")


def _select(options: dict[str, Any]) -> list[Tenant]:
    if wrong := [label for label in options["label"] if "=" not in label]:
        raise CommandError(f"--label must look like plan=gold, not {wrong[0]}")
    labels = dict(label.split("=", 1) for label in options["label"])
    try:
        # Closed at once, because a long run needs nothing more from the registry.
        with get_reeve() as reeve:
            tenants = reeve.tenants(channel=options["channel"], labels=labels, include_copies=options["include_copies"])
    except ReeveError as error:
        raise CommandError(error) from error
    if not tenants and (options["channel"] or labels):
        raise CommandError("no active tenant has this channel and these labels")
    return tenants
