"""Starts an ordinary PostgreSQL that listens only on a socket."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path


def start(add_cleanup: Callable[..., None]) -> str:
    """Returns the socket's folder. The port is 5432, and the user `postgres` needs no password."""
    folder = tempfile.mkdtemp()
    add_cleanup(shutil.rmtree, folder)
    user = "postgres" if os.geteuid() == 0 else None
    if user:
        shutil.chown(folder, user)
    pg_ctl = max(Path("/usr/lib/postgresql").glob("*/bin/pg_ctl"), default="pg_ctl")

    def control(*words: str) -> None:
        command = [pg_ctl, "-D", f"{folder}/data", "-l", f"{folder}/log", "--silent", *words]
        subprocess.run(command, user=user, cwd=folder, check=True, stdout=subprocess.DEVNULL)

    control("init", "-o", "--username postgres --auth trust --no-sync --encoding UTF8 --locale C")
    control("start", "-o", f"-c listen_addresses= -c fsync=off -k {folder} -p 5432")
    add_cleanup(control, "stop", "-m", "immediate")
    return folder
