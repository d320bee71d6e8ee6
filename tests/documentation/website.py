"""Prepares the pages from which `make site` builds the website.

The pages keep their paths, so the same links work in the repository and on the site. Only what can be reached from the
README is included. A link to a source file or folder leads to a listing, which the search ignores.
"""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from posixpath import dirname, join, normpath, relpath

import yaml

from tests.documentation.pages import PROJECT, text_of

INDEX = "docs/README.md"
LINK = re.compile(r"(?<=\]\()[\w./-]+(?=[#)])")
"""Matches the path of a relative link."""
_IMAGES = (".png", ".svg")
_UNSEARCHED = "---\nsearch:\n  exclude: true\n---\n\n"


def _site_path(path: str) -> str:
    """Return the page or image that represents a file or folder of the project."""
    return path if path.endswith((".md", *_IMAGES)) else f"source/{path}.md"


def _page(path: str, linked: list[str]) -> str:
    """Return the page for a file or folder, and add the paths that it links to to `linked`."""

    def link(target: str) -> str:
        linked.append(normpath(target))
        return relpath(_site_path(linked[-1]), dirname(_site_path(path)) or ".")

    source = PROJECT / path
    if source.suffix == ".md":
        # Python-Markdown would take the usage `[NODE] [DURATION]` for a link.
        text = re.sub(r"<code>.*?</code>", lambda found: found[0].replace("[", "&#91;"), text_of(path))
        # In a table, GitHub needs a backslash before a bar in code, but Python-Markdown would show it.
        text = re.sub(r"`[^`\n]*`", lambda found: found[0].replace("\\|", "|"), text)
        return LINK.sub(lambda found: link(join(dirname(path), found[0])), text)
    if source.is_dir():
        names = sorted(file.name for file in source.glob("[!._]*"))
        listing = "\n".join(f"- [{name}]({link(join(path, name))})" for name in names)
    else:
        listing = f"````{source.suffix.removeprefix('.')}\n{text_of(path)}````"
    return f"{_UNSEARCHED}# {path}\n\n{listing}\n"


def files() -> dict[str, bytes]:
    """Return the content of every page and image, by its path on the site."""
    found: dict[str, bytes] = {}
    linked = ["README.md"]
    while linked:
        path = linked.pop()
        if (name := _site_path(path)) not in found:
            found[name] = (PROJECT / path).read_bytes() if path.endswith(_IMAGES) else _page(path, linked).encode()
    return found


def _navigation() -> list[object]:
    """Return the menu, which has the sections of the manual's index."""
    sections = {}
    for section in text_of(INDEX).split("\n## ")[1:]:
        links = re.findall(r"^- \[(.*)\]\((.*)\)$", section, re.MULTILINE)
        sections[section.partition("\n")[0]] = [{title: normpath(f"docs/{path}")} for title, path in links]
    return [{"Overview": "README.md"}, *({title: pages} for title, pages in sections.items())]


def main() -> None:
    site = PROJECT / "build" / "site"
    shutil.rmtree(site, ignore_errors=True)
    for name, content in files().items():
        path = site / "pages" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    configuration = Path(__file__).with_suffix(".yml").read_text(encoding="utf-8")
    (site / "mkdocs.yml").write_text(configuration + yaml.safe_dump({"nav": _navigation()}), encoding="utf-8")


if __name__ == "__main__":
    main()
