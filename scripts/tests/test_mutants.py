"""Runs mutants.py against a stand-in that writes the files and exit codes of cargo-mutants 27."""

import json
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parent.parent
FAKE = """
import json, pathlib, sys
plan = json.loads(pathlib.Path("plan.json").read_text())
if "--list" in sys.argv:
    sys.stdout.writelines(f"{mutant}\\n" for mutant in plan["mutants"])
    sys.exit()
pathlib.Path("arguments").write_text(" ".join(sys.argv))
out = pathlib.Path("mutants.out")
out.mkdir(exist_ok=True)
shard = {mutant: outcome for mutant, outcome in plan["mutants"].items() if outcome != "other shard"}
(out / "mutants.json").write_text(json.dumps([{"name": mutant} for mutant in shard]))
for outcome in ("caught", "missed", "timeout", "unviable"):
    (out / f"{outcome}.txt").write_text("".join(f"{mutant}\\n" for mutant in shard if shard[mutant] == outcome))
sys.exit(plan["status"])
"""
FILE = "crates/storage/src/envelope.rs"
CHANGE = "replace + with - in seal"
NAME = f"{FILE}: {CHANGE}"


def at(line: int) -> str:
    return f"{FILE}:{line}:9: {CHANGE}"


class MutantsTest(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.root / "tests").mkdir()
        self.program = self.root / "cargo-mutants"
        self.program.write_text(f"#!{sys.executable}{FAKE}")
        self.program.chmod(0o755)

    def run_script(
        self, mutants: dict[str, str], status: int, accepted: str = "", target: str = "storage"
    ) -> subprocess.CompletedProcess[str]:
        (self.root / "plan.json").write_text(json.dumps({"mutants": mutants, "status": status}))
        (self.root / "tests/accepted-mutants.txt").write_text(f"# A reason.\n\n{accepted}")
        command = [str(SCRIPTS / "testing/mutants.py"), target, "3/7", f"--program={self.program}", f"--root={self.root}"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def test_only_a_new_survivor_fails(self) -> None:
        second = f"{NAME} (#2)"
        cases: list[tuple[str, dict[str, str], int, str, list[str]]] = [
            ("all caught", {at(1): "caught", at(2): "unviable"}, 0, "", []),
            ("nothing accepted yet", {at(1): "missed"}, 2, "", [NAME]),
            ("accepted, and moved to another line", {at(70): "missed"}, 2, NAME, []),
            ("the same change twice in a function", {at(1): "missed", at(2): "missed"}, 2, NAME, [second]),
            ("its twin is in another shard", {at(1): "other shard", at(2): "missed"}, 2, NAME, [second]),
            ("a timeout", {at(1): "timeout"}, 3, "", []),
            ("a timeout hides the exit code", {at(1): "timeout", at(2): "missed"}, 3, "", [second]),
            ("an empty shard", {at(1): "other shard"}, 0, "", []),
        ]
        for case, mutants, status, accepted, new in cases:
            with self.subTest(case):
                ran = self.run_script(mutants, status, accepted)
                self.assertEqual(ran.returncode, 1 if new else 0, ran.stderr)
                self.assertEqual((self.root / "mutants.out/new.txt").read_text().splitlines(), new)

    def test_copying_new_txt_accepts_the_survivors(self) -> None:
        mutants = {at(1): "missed", at(2): "missed", f"{FILE}:9:5: replace <A as B>::f -> u8 with 0": "missed"}
        self.assertEqual(self.run_script(mutants, 2).returncode, 1)
        new = (self.root / "mutants.out/new.txt").read_text()
        self.assertEqual(self.run_script(mutants, 2, new).returncode, 0)

    def test_obsolete_lines_are_reported(self) -> None:
        gone = f"{FILE}: delete ! in removed"
        accepted = f"{NAME}\n{NAME} (#2)\n{gone}\ncrates/domain/src/apply.rs: delete ! in apply\n"
        ran = self.run_script({at(1): "caught", at(2): "other shard"}, 0, accepted)
        self.assertEqual(ran.returncode, 0)
        self.assertEqual(json.loads((self.root / "mutants.out/report.json").read_text())["obsolete"], [gone, NAME])

    def test_an_incomplete_run_fails(self) -> None:
        cases: list[tuple[dict[str, str], int, str]] = [
            ({at(1): "untested"}, 4, "the tests fail without any mutation"),
            ({at(1): "caught"}, 1, "exited with 1"),
            ({at(1): "caught", at(2): "untested"}, 0, "only 1 of 2"),
            ({at(line): "unviable" for line in range(20)}, 0, "could be built"),
            ({}, 0, "nothing to mutate"),
            ({"another format": "caught"}, 0, "not FILE:LINE:COLUMN"),
        ]
        for mutants, status, reason in cases:
            with self.subTest(reason):
                ran = self.run_script(mutants, status)
                self.assertEqual(ran.returncode, 2)
                self.assertIn(reason, ran.stderr)

    def test_each_target_selects_its_code(self) -> None:
        for target, option in (
            ("domain", "--package=reeve-domain"),
            ("policy", "--file=crates/registry/src/policy/"),
            ("storage", "--package=reeve-storage --all-features"),
        ):
            with self.subTest(target):
                self.run_script({at(1): "caught"}, 0, target=target)
                arguments = (self.root / "arguments").read_text()
                self.assertIn(option, arguments)
                self.assertIn("--shard=3/7", arguments)
