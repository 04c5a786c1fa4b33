"""Sphinx's configuration. It reads the Markdown as GitHub does, and derives the navigation from the pages' own lists.

Each `##` heading of docs/README.md is a section of the navigation. The pages of a folder that has a README.md of its
own appear below that README, which must link to them. Sphinx reports every page that is in no list.
"""

import os
import posixpath
import re
import subprocess
import zipfile
from pathlib import Path, PurePosixPath
from typing import Any

from sphinx.application import Sphinx

project = "Reeve"
extensions = ["myst_parser"]
root_doc = "README"
include_patterns = ["*.md", "docs/**"]
exclude_patterns = ["target", "**/node_modules"]

myst_heading_anchors = 6
myst_enable_extensions = ["tasklist"]
highlight_language = "text"
# Curly quotes and dashes would change flags such as --force.
smartquotes = False
# Examples may contain `…`, which no lexer accepts.
suppress_warnings = ["misc.highlighting_failure"]

html_theme = "furo"
html_title = "Reeve"
html_copy_source = False
html_show_copyright = False
html_use_index = False
html_static_path = ["static"]
html_css_files = ["reeve.css"]

PAGE_LINK = re.compile(r"\]\(([^):#]+)\.md[)#]")
RELATIVE_LINK = re.compile(r"(?<=\]\()[\w./-]+(?=\))")
INDEX = "docs/README"


def linked_pages(text: str, folder: str) -> list[str]:
    """The pages that a text in `folder` links to, once each, as paths from the root without `.md`."""
    return list(dict.fromkeys(posixpath.normpath(posixpath.join(folder, link)) for link in PAGE_LINK.findall(text)))


def parent(page: str, pages: set[str]) -> str:
    """The README that lists a page: the nearest one above it in docs/, or else the index."""
    readmes = (f"{folder}/README" for folder in PurePosixPath(page).parents)
    return next((readme for readme in readmes if readme != page and readme in pages), INDEX)


def children(readme: str, text: str, pages: set[str]) -> list[str]:
    """The pages that `text` links to, and that belong directly below `readme` in the navigation."""
    return [
        page
        for page in linked_pages(text, posixpath.dirname(readme))
        if page not in (root_doc, INDEX) and parent(page, pages) == readme
    ]


def sections(index: str, pages: set[str]) -> dict[str, list[str]]:
    """The pages under each heading of the index. A page that is under several headings belongs to the first."""
    found: dict[str, list[str]] = {}
    for section in index.split("\n## ")[1:]:
        heading, _, text = section.partition("\n")
        listed = {page for earlier in found.values() for page in earlier}
        if own := [page for page in children(INDEX, text, pages) if page not in listed]:
            found[heading] = own
    return found


def toctree(pages: list[str], caption: str = "") -> str:
    options = [":hidden:", f":caption: {caption}"] if caption else [":hidden:"]
    return "\n".join(["", "", "```{toctree}", *options, "", *(f"/{page}" for page in pages), "```", ""])


def add_navigation(app: Sphinx, name: str, source: list[str]) -> None:
    pages = app.env.found_docs
    if name == root_doc:
        index = Path(app.srcdir, f"{INDEX}.md").read_text(encoding="utf-8")
        source[0] += toctree([INDEX])
        source[0] += "".join(toctree(own, heading) for heading, own in sections(index, pages).items())
    elif name != INDEX and name.endswith("/README"):
        source[0] += toctree(children(name, source[0], pages))


def link_folders_as_archives(app: Sphinx, name: str, source: list[str]) -> None:
    """Sphinx offers a linked file for download, but not a folder. An archive has only the files that git tracks."""
    here = Path(app.srcdir, name).parent

    def replace(link: re.Match[str]) -> str:
        folder = (here / link[0]).resolve()
        if not folder.is_dir() or not folder.is_relative_to(app.srcdir):
            return link[0]
        archive = Path(app.doctreedir, "folders", name, folder.relative_to(app.srcdir), f"{folder.name}.zip")
        archive.parent.mkdir(parents=True, exist_ok=True)
        tracked = subprocess.check_output(["git", "ls-files", "-z"], cwd=folder, encoding="utf-8").split("\0")
        with zipfile.ZipFile(archive, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as files:
            for file in tracked:
                if (folder / file).is_file():
                    files.write(folder / file, f"{folder.name}/{file}")
        return os.path.relpath(archive, here)

    source[0] = RELATIVE_LINK.sub(replace, source[0])


def collapse_navigation(_app: Sphinx, _name: str, _template: str, context: dict[str, Any], _tree: object) -> None:
    """The theme would put every runbook and decision into each page's sidebar, which slows the build."""
    if whole := context.get("toctree"):
        context["toctree"] = lambda **options: whole(**options | {"collapse": True})


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_navigation)
    app.connect("source-read", link_folders_as_archives)
    # Before the theme's handler, which has the default priority of 500.
    app.connect("html-page-context", collapse_navigation, priority=400)
