"""Runs scripts/docs/site.sh on a small manual."""

import os
import re
import subprocess
import tempfile
import unittest
import zipfile
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[1] / "docs/site.sh"
PAGES = {
    "README.md": "# Reeve\n[The manual](docs/README.md)\n",
    "docs/README.md": """# Manual
## Operate
[Backups](backups.md), [runbooks](runbooks/README.md), [a full disk](runbooks/full.md)
## Develop
[Contributing](contributing/README.md), [backups again](backups.md)
""",
    "docs/contributing/README.md": "# Contributing\n[Decisions](decisions/README.md)\n",
    "docs/contributing/decisions/README.md": "# Decisions\n[Raft](raft.md)\n",
    "docs/contributing/decisions/raft.md": "# Raft\n",
    "docs/backups.md": """# Backups
See [the error](runbooks/full.md#disk_full), [the code](../src/main.rs) and [its folder](../src).
- A list may follow a line directly.
""",
    "docs/runbooks/README.md": "# Runbooks\n[Full](full.md)\n",
    "docs/runbooks/full.md": "# Full\n## DISK_FULL\nRun vacuum.\n",
    "src/main.rs": "fn main() {}\n",
}


class SiteTest(unittest.TestCase):
    def setUp(self) -> None:
        if subprocess.run([SCRIPT, "--python"], capture_output=True, check=False).returncode == 3:
            if os.environ.get("CI") == "true":
                self.fail("Sphinx cannot be installed here")
            self.skipTest("Sphinx cannot be installed here")
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.source, self.site = folder / "source", folder / "site"
        self.write(PAGES)
        for command in (["init", "--quiet"], ["add", "."]):
            subprocess.run(["git", *command], cwd=self.source, check=True)

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            path = self.source / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")

    def build(self) -> subprocess.CompletedProcess[str]:
        return subprocess.run([SCRIPT, self.source, self.site], capture_output=True, encoding="utf-8", check=False)

    def read(self, name: str) -> str:
        return (self.site / name).read_text(encoding="utf-8")

    def test_a_site_has_navigation_search_and_the_linked_sources(self) -> None:
        self.write({"src/untracked.key": "secret"})
        result = self.build()
        self.assertEqual(result.returncode, 0, result.stderr)

        self.assertRegex(self.read("index.html"), r'(?s)caption-text">Operate<.*href="docs/runbooks/README.html"')
        self.assertRegex(self.read("docs/runbooks/README.html"), r'toctree-l2"><a [^>]*href="full.html"')
        self.assertIn('"vacuum"', self.read("searchindex.js"))
        page = self.read("docs/backups.html")
        self.assertIn("<li><p>A list may", page)
        self.assertNotRegex(page, r'<(script|link|img)[^>]*="(https?:)?//')
        file, folder = re.findall(r'href="\.\./(_downloads/[^"]+)"', page)
        self.assertEqual(self.read(file), PAGES["src/main.rs"])
        with zipfile.ZipFile(self.site / folder) as archive:
            self.assertEqual(archive.namelist(), ["src/main.rs"])

    def test_broken_links_and_unlisted_pages_fail_the_build(self) -> None:
        links = "[a](gone.md) [b](runbooks/full.md#no-heading) [c](#not-here) [d](../src/gone.rs) ![e](gone.png)"
        self.write({"docs/backups.md": f"# Backups\n{links}\n", "docs/unlisted.md": "# Unlisted\n"})
        result = self.build()
        self.assertEqual(result.returncode, 1, result.stderr)
        for name in ("gone.md", "no-heading", "not-here", "gone.rs", "gone.png"):
            self.assertRegex(result.stderr, rf"backups\.md:\d+: WARNING: .*{name}")
        self.assertIn("unlisted.md: WARNING", result.stderr)
        self.assertFalse(self.site.exists())

    def test_a_folder_with_other_files_is_not_replaced(self) -> None:
        self.site.mkdir()
        (self.site / "mine").write_text("kept", encoding="utf-8")
        self.assertEqual(self.build().returncode, 2)
        self.assertEqual(self.read("mine"), "kept")
