#!/usr/bin/env python3
"""Checks the relative links and anchors in Markdown, and the pages that other files cite by a path from `docs/`.

It makes no network requests.
"""

import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parents[2]
FENCE = re.compile(r"\s*(`{3,}|~{3,})")
HEADING = re.compile(r"#{1,6}\s+(.*?)[\s#]*$")
CODE_SPAN = re.compile(r"(`+).*?\1")
# `[text](target "title")`, or the definition `[name]: target`.
LINK = re.compile(r"\]\(<?([^)\s>]+)[^)]*\)|^\s*\[[^\]^]+\]:\s+<?([^\s>]+)")
CITATION = re.compile(r"docs/[\w/-]+\.md(?:#[\w-]+)?")


def prose(page: Path) -> Iterator[tuple[int, str]]:
    """The numbered lines outside code blocks."""
    fence = ""
    for number, line in enumerate(page.read_text(encoding="utf-8").splitlines(), start=1):
        marker = FENCE.match(line)
        if fence:
            if marker and marker[1].startswith(fence):
                fence = ""
        elif marker:
            fence = marker[1]
        else:
            yield number, line


@cache
def anchors(page: Path) -> set[str]:
    """The anchors that GitHub gives to the headings; a repeated heading gets -1, -2 and so on."""
    slugs: Counter[str] = Counter()
    for _, line in prose(page):
        if heading := HEADING.match(line):
            text = re.sub(r"\]\([^)]*\)", "", heading[1])
            slugs[re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-")] += 1
    return {f"{slug}-{n}" if n else slug for slug, count in slugs.items() for n in range(count)}


def problem(page: Path, link: str) -> str | None:
    url = urlsplit(link)
    if url.scheme or url.netloc:
        return None
    target = (page.parent / unquote(url.path)).resolve() if url.path else page
    if not target.is_relative_to(ROOT):
        return "points outside the repository"
    if not target.exists():
        return "no such file"
    if url.fragment and target.suffix == ".md" and unquote(url.fragment) not in anchors(target):
        return "no such heading"
    return None


def citations() -> Iterator[tuple[str, str]]:
    """Each page that a message, comment or script cites, after the file and line that cite it."""
    # The site's tests make up pages of their own.
    search = ["git", "grep", "-Inz", "--untracked", "docs/", "--", ":!*.md", ":!scripts/tests/test_site.py"]
    for found in subprocess.check_output(search, cwd=ROOT, encoding="utf-8").splitlines():
        name, number, line = found.split("\0", 2)
        for link in CITATION.findall(line):
            yield f"{name}:{number}", link


def main() -> int:
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "*.md"]
    names = subprocess.check_output(listing, cwd=ROOT, encoding="utf-8").split("\0")
    pages = [ROOT / name for name in names if (ROOT / name).is_file()]
    links = broken = 0
    for page in pages:
        for number, line in prose(page):
            for inline, definition in LINK.findall(CODE_SPAN.sub("", line)):
                links += 1
                if reason := problem(page, inline or definition):
                    broken += 1
                    print(f"{page.relative_to(ROOT)}:{number}: {inline or definition}: {reason}")
    cited = list(citations())
    for place, link in cited:
        if reason := problem(ROOT / "README.md", link):
            broken += 1
            print(f"{place}: {link}: {reason}")
    print(f"{links} links in {len(pages)} pages and {len(cited)} in other files, {broken} broken")
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
