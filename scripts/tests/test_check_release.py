"""Runs scripts/release/check_release.py on small checkouts, and on this one."""

import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FILES = {
    "Cargo.toml": '[workspace.package]\nversion = "VERSION"\n',
    "package.json": '{"version": "VERSION"}',
    "clients/node/package.json": '{"version": "VERSION"}',
    "clients/python/pyproject.toml": '[project]\nversion = "VERSION"\n',
    "deploy/helm/reeve/Chart.yaml": "apiVersion: v2\nversion: VERSION\nappVersion: VERSION\n",
    "deploy/kubernetes/overlays/production/kustomization.yaml": "images:\n  - name: reeve\n    newTag: VERSION\n",
    "CHANGELOG.md": "# Changelog\n## 1.3 (unreleased)\n## 1.2.10\n## 1.2\n## 1.0\n",
}


def run(tag: str, root: Path) -> subprocess.CompletedProcess[str]:
    command = [str(ROOT / "scripts/release/check_release.py"), tag, "--root", str(root)]
    return subprocess.run(command, capture_output=True, encoding="utf-8", check=False)


def check(tag: str, version: str, outdated: str = "") -> tuple[int, str]:
    """The exit status and the errors for a checkout at `version`, in which the file `outdated` is still at 0.9.0."""
    with tempfile.TemporaryDirectory() as folder:
        for name, text in FILES.items():
            path = Path(folder, name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text.replace("VERSION", "0.9.0" if name == outdated else version), encoding="utf-8")
        result = run(tag, Path(folder))
    return result.returncode, result.stderr


class CheckRelease(unittest.TestCase):
    def test_a_tag_that_agrees_with_every_file_passes(self) -> None:
        for version in ["1.0.0", "1.2.0", "1.2.10"]:
            with self.subTest(version):
                self.assertEqual(check(f"v{version}", version), (0, ""))

    def test_each_manifest_with_another_version_is_named(self) -> None:
        for name in FILES.keys() - {"CHANGELOG.md"}:
            with self.subTest(name):
                error = f"check_release: {name} has version 0.9.0, but the tag is v1.2.0\n"
                self.assertEqual(check("v1.2.0", "1.2.0", outdated=name), (1, error))

    def test_a_tag_of_another_form_is_refused(self) -> None:
        for tag in ["", "1.2.0", "v1.2", "v1.2.0-rc1", "v1.2.0\n"]:
            with self.subTest(tag):
                error = f"check_release: the tag {tag!r} is not of the form vX.Y.Z\n"
                self.assertEqual(check(tag, "1.2.0"), (1, error))

    def test_a_release_that_the_changelog_lacks_or_calls_unreleased_is_refused(self) -> None:
        for version, heading in [("1.3.0", "## 1.3"), ("1.2.1", "## 1.2.1")]:
            with self.subTest(version):
                status, errors = check(f"v{version}", version)
                self.assertEqual(status, 1)
                self.assertIn(f"CHANGELOG.md has no heading '{heading}'", errors)

    def test_the_client_packages_and_the_chart_have_the_version_of_the_programs(self) -> None:
        version = tomllib.loads((ROOT / "Cargo.toml").read_text(encoding="utf-8"))["workspace"]["package"]["version"]
        errors = run(f"v{version}", ROOT).stderr.splitlines()
        self.assertEqual([error for error in errors if "CHANGELOG.md has no heading" not in error], [])
