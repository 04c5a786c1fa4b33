"""Runs .ci/run and scripts/test.sh in a checkout of stand-ins, in which one tool is missing."""

import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class MissingToolTest(unittest.TestCase):
    def run_script(self, command: list[str], unavailable: str | None, ci: str) -> tuple[int, str]:
        """Every script that `command` calls succeeds, except `unavailable`, which exits with 3."""
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        called = re.findall(r"(?:scripts|deploy)/[\w/-]+\.(?:sh|py)", (ROOT / command[0]).read_text(encoding="utf-8"))
        for name in {*called, command[0], "bin/make", "bin/python3"}:
            path = root / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"#!/bin/sh\nexit {3 if name == unavailable else 0}\n", encoding="utf-8")
            path.chmod(0o755)
        shutil.copy(ROOT / command[0], root / command[0])
        env = {"PATH": f"{root}/bin:{os.environ['PATH']}", "HOME": str(root), "CI": ci}
        ran = subprocess.run(command, cwd=root, env=env, capture_output=True, text=True, check=False)
        return ran.returncode, ran.stdout + ran.stderr

    def test_a_missing_tool_is_named_and_fails_only_in_ci(self) -> None:
        for command, unavailable, named in (
            ([".ci/run"], "scripts/lint/buf.sh", r"buf lint: (skipped|failed)"),
            (["scripts/test.sh", "-p", "reeve-types"], "scripts/tools/tool.sh", "install Node"),
        ):
            for ci, expected in (("", 0), ("true", 1)):
                with self.subTest(command=command, ci=ci):
                    status, output = self.run_script(command, unavailable, ci)
                    self.assertEqual(status, expected, output)
                    self.assertRegex(output, named)
                    status, output = self.run_script(command, None, ci)
                    self.assertEqual(status, 0, output)
