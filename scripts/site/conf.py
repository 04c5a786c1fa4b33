"""Sphinx's configuration. It reads the Markdown as GitHub does, and derives the navigation from the pages' own lists.

Each row of the README's table "Documentation" is a section of the navigation. The README.md of a folder in docs/ adds
the other pages of its folder that it links to. Sphinx reports every page that is in neither.
"""

import os
import posixpath
import re
import subprocess
import zipfile
from pathlib import Path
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
TABLE_ROW = re.compile(r"^\| (.+?) \| (.+) \|$", re.MULTILINE)


def linked_pages(text: str, folder: str) -> list[str]:
    """The pages that a text in `folder` links to, once each, as paths from the root without `.md`."""
    return list(dict.fromkeys(posixpath.normpath(posixpath.join(folder, link)) for link in PAGE_LINK.findall(text)))


def sections(readme: str) -> dict[str, list[str]]:
    """The pages of each row of the README's table. A page that is in several rows belongs to the first."""
    table = readme.partition("\n## Documentation\n")[2].partition("\n## ")[0]
    found: dict[str, list[str]] = {}
    for topic, links in TABLE_ROW.findall(table):
        if pages := [page for page in linked_pages(links, "") if not any(page in row for row in found.values())]:
            found[topic] = pages
    return found


def toctree(pages: list[str], caption: str = "") -> str:
    options = [":hidden:", f":caption: {caption}"] if caption else [":hidden:"]
    return "\n".join(["", "", "```{toctree}", *options, "", *(f"/{page}" for page in pages), "```", ""])


def add_navigation(app: Sphinx, name: str, source: list[str]) -> None:
    folder, base = posixpath.split(name)
    if base != "README":
        return
    rows = sections(Path(app.srcdir, "README.md").read_text(encoding="utf-8"))
    if not folder:
        source[0] += "".join(toctree(pages, topic) for topic, pages in rows.items())
        return
    listed = {page for pages in rows.values() for page in pages}
    own = [page for page in linked_pages(source[0], folder) if posixpath.dirname(page) == folder]
    source[0] += toctree([page for page in own if page not in listed])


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
