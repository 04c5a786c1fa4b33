"""Runs test_results.py on reports in nextest's format."""

import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parent.parent / "testing/test_results.py"


class Results(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.failures = self.folder / "failures"

    def run_script(self, *args: str | Path) -> str:
        return subprocess.run([SCRIPT, *args], check=True, capture_output=True, text=True).stdout

    def report(self, **outcomes: str) -> Path:
        cases = "".join(
            f'<testcase classname="reeve-cli::integration" name="{name}" time="{seconds}.0">{outcome}</testcase>'
            for seconds, (name, outcome) in enumerate(outcomes.items())
        )
        path = self.folder / "junit.xml"
        path.write_text(f"<testsuites><testsuite>{cases}</testsuite></testsuites>")
        return path

    def record(self, **outcomes: str) -> str:
        self.run_script("record", self.report(**outcomes), self.failures)
        return self.run_script("filterset", self.failures).strip()

    def test_a_failure_stays_listed_until_that_test_passes(self) -> None:
        one, two = (f"(binary_id(=reeve-cli::integration) & test(={name}))" for name in ("one", "two"))
        self.assertEqual(self.record(one="<failure/>", good=""), one)
        self.assertEqual(self.record(two="<error/>"), f"{one} | {two}")
        self.assertEqual(self.record(one="<skipped/>", two="<system-out/>"), one)
        self.assertEqual(self.record(one=""), "none()")
        self.assertFalse(self.failures.exists())

    def test_the_ten_slowest_are_printed_slowest_first(self) -> None:
        lines = self.run_script("slowest", self.report(**{f"t{number}": "" for number in range(12)})).splitlines()
        self.assertEqual([line.split()[-1] for line in lines], [f"t{number}" for number in range(11, 1, -1)])
        self.assertEqual(lines[0].split(), ["11", "s", "reeve-cli::integration", "t11"])


if __name__ == "__main__":
    unittest.main()
