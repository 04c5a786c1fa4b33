#!/usr/bin/env python3
"""Runs the commands of the pages in guide_pages.py against `reeve dev`, and checks the output that they show.

Usage: check_quickstart.py FOLDER_WITH_THE_PROGRAMS
"""

import os
import re
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

from guide_pages import FLEETS, HELPERS, Fleet, Page

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT_S = 600
END_OF_OUTPUT = "--- end of command ---"
BLOCK = r"^ *```(?P<kind>console|sh)\n(?P<block>.*?)^ *```"
TASK_TABLE = r"^\| Task \| Command \|\n(?P<table>(?:\|[^\n]*\n)+)"


@dataclass
class Command:
    text: str
    shown: list[str] = field(default_factory=list)


def commands(page: Page, text: str) -> list[Command]:
    found: list[Command] = []
    for part in re.finditer(f"{BLOCK}|{TASK_TABLE}", text, re.DOTALL | re.MULTILINE):
        if part["kind"] == "console":
            for line in part["block"].splitlines():
                if line.startswith("$ "):
                    found.append(Command(line[2:]))
                elif line != "…":
                    found[-1].shown.append(line)
        elif page.has_shell_blocks and part["kind"] == "sh":
            lines = part["block"].replace("\\\n", "").splitlines()
            found += [Command(line.split(" # ")[0].strip()) for line in lines if line.strip()]
        elif page.has_shell_blocks:
            found += [Command(cell) for cell in re.findall(r"\| `([^`]+)` \|$", part["table"], re.MULTILINE)]
    # The programs under test are first in PATH, and must stay there.
    return [command for command in found if not command.text.startswith("export PATH=")]


def adapted(page: Page, written: list[Command]) -> list[Command]:
    """Fits a page's commands to the test's fleet."""
    lines = [line for command in written for line in (command.text, *command.shown)]
    for text in (*page.values, *page.before, *page.left_out):
        if not any(text in line for line in lines):
            sys.exit(f"{page.path} no longer has {text!r}; update scripts/docs/guide_pages.py")
    steps = [Command(text) for text in page.prepare]
    for command in written:
        if any(text in command.text for text in page.left_out):
            continue
        steps += [Command(setup) for text, setup in page.before.items() if text in command.text]
        for example, value in page.values.items():
            command.text = command.text.replace(example, value)
            command.shown = [line.replace(example, value) for line in command.shown]
        steps.append(command)
    return steps


def masked(line: str) -> str:
    """Removes what differs between runs: tenant ids, ports and column widths."""
    return " ".join(re.sub(r"t_[0-9a-f]{12}|127\.0\.0\.1:\d+", "*", line).split())


def check_page(page: Page, folder: Path, env: dict[str, str]) -> None:
    name = page.path
    text = (ROOT / name).read_text(encoding="utf-8")
    if page.section:
        text = text.partition(f"\n## {page.section}\n")[2].partition("\n## ")[0]
    written = commands(page, text)
    if not written:
        sys.exit(f"{name} has no commands")
    steps = adapted(page, written)
    if example := re.search(r"^```csv\n(.*?)^```", text, re.DOTALL | re.MULTILINE):
        (folder / "tenants.csv").write_text(example[1], encoding="utf-8")
    script = HELPERS + "".join(f"{step.text}\necho '{END_OF_OUTPUT}'\n" for step in steps)
    ran = subprocess.run(
        ["bash", "-ec", script],
        cwd=folder,
        env=env,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        encoding="utf-8",
        timeout=TIMEOUT_S,
        check=False,
    )
    *outputs, rest = ran.stdout.split(END_OF_OUTPUT)
    if len(outputs) < len(steps):
        sys.exit(f"{name}: `{steps[len(outputs)].text}` exited with {ran.returncode}:{rest}")
    for step, output in zip(steps, outputs, strict=True):
        printed = [masked(line) for line in output.splitlines()]
        for line in step.shown:
            if masked(line) not in printed:
                sys.exit(f"{name}: `{step.text}` did not print {line!r}, but:{output}")
    print(f"{name}: {len(steps)} commands ran as shown")


def wait_until_ready(dev: subprocess.Popen[bytes], log: Path) -> None:
    """`reeve dev` suggests `reeve psql` when it has finished starting."""
    deadline = time.monotonic() + TIMEOUT_S
    while b"    reeve psql " not in log.read_bytes():
        if dev.poll() is not None or time.monotonic() > deadline:
            sys.exit(f"reeve dev did not start:\n{log.read_text(errors='replace')}")
        time.sleep(0.2)


def check_fleet(fleet: Fleet, programs: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        # Under root, PostgreSQL runs as another user and writes to the stores in here.
        folder.chmod(0o755)
        env = os.environ | {
            "PATH": f"{programs}:{os.environ['PATH']}",
            "REEVE_CONFIG": str(folder / "config.toml"),
            "NO_COLOR": "1",
        }
        env.pop("REEVE_CONTEXT", None)
        log = folder / "dev.log"
        with (
            log.open("wb") as out,
            subprocess.Popen(
                [programs / "reeve", "dev", *fleet.options], cwd=folder, env=env, stdout=out, stderr=out
            ) as dev,
        ):
            try:
                wait_until_ready(dev, log)
                for page in fleet.pages:
                    check_page(page, folder, env | {"TMPDIR": scratch})
            finally:
                dev.terminate()


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    for fleet in FLEETS:
        check_fleet(fleet, Path(sys.argv[1]).resolve())


if __name__ == "__main__":
    main()
