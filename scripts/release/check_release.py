#!/usr/bin/env python3
"""Checks that a release's tag agrees with the versions of the programs, client packages and chart, and the changelog."""

import argparse
import json
import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TAG = re.compile(r"v([0-9]+\.[0-9]+\.[0-9]+)")
# Each manifest, and the keys that lead to its version.
MANIFESTS = {
    "Cargo.toml": ("workspace", "package", "version"),
    "package.json": ("version",),
    "clients/node/package.json": ("version",),
    "clients/python/pyproject.toml": ("project", "version"),
}
# YAML files, and the keys whose every value must be the version.
DEPLOYMENTS = {
    "deploy/helm/reeve/Chart.yaml": ("version", "appVersion"),
    "deploy/kubernetes/overlays/production/kustomization.yaml": ("newTag",),
}


def problems(root: Path, tag: str) -> Iterator[str]:
    match = TAG.fullmatch(tag)
    if not match:
        yield f"the tag {tag!r} is not of the form vX.Y.Z"
        return
    version = match[1]
    for name, keys in MANIFESTS.items():
        text = (root / name).read_text(encoding="utf-8")
        value = json.loads(text) if name.endswith(".json") else tomllib.loads(text)
        for key in keys:
            value = value[key]
        if value != version:
            yield f"{name} has version {value}, but the tag is {tag}"
    for name, keys in DEPLOYMENTS.items():
        text = (root / name).read_text(encoding="utf-8")
        values = {value for key in keys for value in re.findall(rf"^ *{key}: (.*)", text, re.MULTILINE) or ["none"]}
        for value in sorted(values - {version}):
            yield f"{name} has version {value}, but the tag is {tag}"
    heading = f"## {version.removesuffix('.0')}"
    if heading not in (root / "CHANGELOG.md").read_text(encoding="utf-8").splitlines():
        yield f"CHANGELOG.md has no heading '{heading}'; add it, or remove '(unreleased)' from it"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tag", help="such as v1.2.0")
    parser.add_argument("--root", type=Path, default=ROOT, help="the checkout to check; by default this one")
    arguments = parser.parse_args()
    found = list(problems(arguments.root, arguments.tag))
    for problem in found:
        print(f"check_release: {problem}", file=sys.stderr)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
