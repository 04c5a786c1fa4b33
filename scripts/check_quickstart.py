#!/usr/bin/env python3
"""Runs the console blocks of the README, the quickstart and some guides against `reeve dev`, and checks the output that they show.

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

ROOT = Path(__file__).resolve().parent.parent
# Each page, with the commands that prepare the fleet for it.
PAGES: dict[str, list[str]] = {
    "README.md": [],
    "docs/quickstart.md": [],
    "docs/isolation.md": [],
    "docs/guides/monitoring.md": [],
    "docs/guides/connecting.md": [],
    "docs/guides/tenants.md": ["reeve context use dev", "reeve tenant delete cho-ray --confirm cho-ray"],
}
TIMEOUT_S = 600
END_OF_OUTPUT = "--- end of command ---"


@dataclass
class Command:
    text: str
    shown: list[str] = field(default_factory=list)


def commands(page: str) -> list[Command]:
    found: list[Command] = []
    for block in re.findall(r"^```console\n(.*?)^```", page, re.DOTALL | re.MULTILINE):
        for line in block.splitlines():
            if line.startswith("$ "):
                found.append(Command(line[2:]))
            elif line != "…":
                found[-1].shown.append(line)
    # The programs under test are first in PATH, and must stay there.
    return [command for command in found if not command.text.startswith("export PATH=")]


def masked(line: str) -> str:
    """Removes what differs between runs: tenant ids, ports and column widths."""
    return " ".join(re.sub(r"t_[0-9a-f]{12}|127\.0\.0\.1:\d+", "*", line).split())


def check_page(name: str, folder: Path, env: dict[str, str]) -> None:
    page = (ROOT / name).read_text(encoding="utf-8")
    steps = commands(page)
    if not steps:
        sys.exit(f"{name} has no console blocks")
    steps = [Command(text) for text in PAGES[name]] + steps
    if example := re.search(r"^```csv\n(.*?)^```", page, re.DOTALL | re.MULTILINE):
        (folder / "tenants.csv").write_text(example[1], encoding="utf-8")
    script = "".join(f"{step.text}\necho '{END_OF_OUTPUT}'\n" for step in steps)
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


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    programs = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        env = os.environ | {
            "PATH": f"{programs}:{os.environ['PATH']}",
            "REEVE_CONFIG": str(folder / "config.toml"),
            "NO_COLOR": "1",
        }
        env.pop("REEVE_CONTEXT", None)
        log = folder / "dev.log"
        with (
            log.open("wb") as out,
            subprocess.Popen([programs / "reeve", "dev"], env=env, stdout=out, stderr=out) as dev,
        ):
            try:
                wait_until_ready(dev, log)
                for page in PAGES:
                    check_page(page, folder, env | {"TMPDIR": scratch})
            finally:
                dev.terminate()


if __name__ == "__main__":
    main()
