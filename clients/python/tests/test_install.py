"""Installs the package into empty environments, with the newest libraries that it allows."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
USE = """
import reeve.asgi, reeve.celery, reeve.django, reeve.pytest, reeve.sqlalchemy, reeve._wire
from reeve.testing import FakeReeve, FakeTenant
reeve._wire.messages("ResolverService/Watch")
print(FakeReeve([FakeTenant("a")]).resolve("a").slug, reeve.__file__)
"""


class Install(unittest.TestCase):
    def test_from_the_wheel_and_from_git(self):
        with tempfile.TemporaryDirectory() as folder:

            def run(*command):
                return subprocess.run(command, cwd=folder, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()

            run(sys.executable, "-m", "venv", "venv")
            python = (f"{folder}/venv/bin/python", "-I")
            wheel = run(ROOT / "scripts/clients/python.sh", "wheel", folder)
            for source in (f"file://{wheel}", f"git+file://localhost{ROOT}#subdirectory=clients/python"):
                run(*python, "-m", "pip", "install", "-q", f"reeve-client[binary,celery,django,pytest,sqlalchemy] @ {source}")
                self.assertTrue(run(*python, "-c", USE).startswith(f"a {folder}/venv/"))
                run(*python, "-m", "pip", "uninstall", "-qy", "reeve-client")
