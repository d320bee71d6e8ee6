"""Everything that the documentation mentions exists: pages, headings, commands, options, make targets, files, routes
and settings.
"""

from __future__ import annotations

import ast
import dataclasses
import json
import re
import shlex
import subprocess
import tomllib
from functools import cache
from importlib.util import find_spec
from posixpath import normpath
from typing import get_type_hints

import click
import pytest

from bench.__main__ import BENCHMARKS
from tests.documentation import generate, python_reference
from tests.documentation.pages import PAGES, PROJECT, blocks, code_in_text, commands, prose, text_of
from vaultdb.api.http.app import default_app
from vaultdb.cli import Setting, cli
from vaultdb.config import Config, NodeAddress, NodePlacement
from vaultdb.runtime import checkpoint
from vaultdb.runtime.checkpoint import Manifest

INDEX = "docs/README.md"
PROGRAM = re.compile(r"^(?:sudo )?(?:python3? launcher\.py|launcher\.py|vaultdb|…) (?=[a-z])")
PLACEHOLDERS = {"PROCESS": "storage", "SECONDS": "60", "N": "3", "REVISION": "3"}
"""Valid values for the placeholders whose own name would not be accepted as an argument."""
STATUS_FIELDS = {"api.local_reads", "api.watches", "storage.state_hashes"}
"""The fields of /status that look like settings."""


def lines(page: str) -> set[str]:
    """Return the individual commands in the page's blocks, with pipelines and command lists split up."""
    texts = [command.text.partition("  #")[0] for block in blocks(page) for command in commands(block)]
    return {line.strip() for text in texts for line in re.split(r"&&|;|\||\n", text)}


# Links.


def anchors(page: str) -> set[str]:
    """Return the anchors that GitHub generates for the page's headings."""
    headings = re.findall(
        r"^#+ (.*)$", re.sub(r"^ *```.*?^ *```$", "", text_of(page), flags=re.MULTILINE | re.DOTALL), re.MULTILINE
    )
    return {re.sub(r"\]\([^)]*\)|[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", [*PAGES, "CHANGELOG.md", INDEX, *(f"docs/{name}" for name in generate.FORWARDED)])
def test_links_resolve(page: str) -> None:
    for target in re.findall(r"\]\(([^)\s]+)\)", text_of(page)):
        if "://" in target:
            continue
        path, _, anchor = target.partition("#")
        place = (PROJECT / page).parent / path if path else PROJECT / page
        assert place.exists(), f"{page} links to {target}"
        if anchor:
            assert anchor in anchors(str(place.resolve().relative_to(PROJECT.resolve()))), f"{page} links to {target}"


def test_every_page_is_in_the_index() -> None:
    linked = {normpath(f"docs/{target}") for target in re.findall(r"\]\(([\w./-]+\.md)\)", text_of(INDEX))}
    assert set(PAGES) - linked == {"README.md"}


# Commands.

NAMES = cli.list_commands(click.Context(cli))


def usages(text: str) -> list[list[str]]:
    """Expand a usage line into command lines with all of its optional parts and with none."""
    whole, least = re.sub(r"[][]", "", text), re.sub(r"\[[^]]*\]", "", text)
    return [[PLACEHOLDERS.get(word, word) for word in shlex.split(one)] for one in {whole, least}]


def vaultdb_lines(page: str) -> set[str]:
    """Return the page's `vaultdb` command lines without the program name, which inline code may omit."""
    code = code_in_text(page)
    short = {text for text in code if " " in text and text.split()[0] in NAMES}
    return short | {PROGRAM.sub("", text) for text in code | lines(page) if PROGRAM.match(text)}


@pytest.mark.parametrize("page", [page for page in PAGES if not page.startswith(python_reference.FOLDER)])
def test_the_cli_accepts_every_documented_command_line(page: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each command line is parsed as usual, but not executed. Docstrings name commands without their arguments."""
    monkeypatch.setattr(click.Command, "invoke", lambda _self, _context: None)
    for line in vaultdb_lines(page):
        for arguments in usages(line):
            try:
                cli(arguments, standalone_mode=False, obj=Setting())
            except click.ClickException as error:
                pytest.fail(f"{page}: {line}: {error.format_message()}")


def test_every_documented_make_target_exists() -> None:
    named = {text for page in PAGES for text in code_in_text(page) | lines(page) if text.startswith("make ")}
    assert len(named) > 5
    makefile = text_of("Makefile")
    for text in named:
        done = subprocess.run(["make", "--dry-run", *text.split()[1:]], cwd=PROJECT, capture_output=True, text=True)
        assert done.returncode == 0, f"{text}: {done.stderr}"
        for variable in re.findall(r"(\w+)=", text):
            set_here = rf"^(\w[\w-]*: )?(export )?{variable} \?="
            assert re.search(set_here, makefile, re.MULTILINE), f"{text}: no such variable"


def test_every_documented_module_accepts_its_options() -> None:
    command = re.compile(r"\S*python3? -m (\w+\.|bench [a-z])")
    named = {text for page in PAGES for text in code_in_text(page) | lines(page) if command.match(text)}
    assert len(named) > 3
    for text in named:
        _, _, module, *arguments = text.split()
        if module == "bench":
            module = f"bench.{BENCHMARKS[arguments[0]].module}"
        found = find_spec(module) or pytest.fail(f"{text}: no such module")
        path = find_spec(f"{module}.__main__") if found.submodule_search_locations else found
        assert path is not None
        assert path.origin is not None
        source = PROJECT.joinpath(path.origin).read_text(encoding="utf-8")
        for option in arguments:
            assert not option.startswith("--") or f'"{option}"' in source, f"{text}: no option {option}"


def test_commands_appear_in_shell_code_blocks() -> None:
    """A command in any other kind of block would not be tested."""
    for page in PAGES:
        for block in blocks(page):
            found = re.search(
                r"^(?:\$ )?(?:sudo|curl|vaultdb|python3?|launcher\.py|make|pip|apt|systemctl) .*",
                block.text,
                re.MULTILINE,
            )
            assert not found or commands(block), (
                f"{page}:{block.line}: {found and found[0]}: begin the block with ```sh"
            )


# Files, routes and settings.


def test_every_mentioned_file_exists() -> None:
    """A file may be named by its path in the project or in vaultdb/, or by its name alone if the text gives the
    folder.
    """
    folders = [folder for folder in PROJECT.glob("[!.]*") if folder.name != "build"]
    every = [*map(str, PROJECT.glob("*.py")), *(str(path) for folder in folders for path in folder.rglob("*.py"))]
    for page in PAGES:
        for text in code_in_text(page):
            if re.fullmatch(r"[\w./-]+\.py", text):
                assert any(path.endswith(f"/{normpath(text)}") for path in every), f"{page}: {text}"
            elif re.fullmatch(r"(vaultdb|tests|bench|config|examples|packaging|monitor|docs)/[\w./-]*", text):
                assert (PROJECT / text).exists(), f"{page}: {text}"


def test_every_step_in_the_architecture_exists() -> None:
    """Each `Class.method` must exist in the `file.py` that was mentioned last before it."""
    text = " ".join((PROJECT / "ARCHITECTURE.md").read_text(encoding="utf-8").split())
    file = ""
    steps = 0
    parse = cache(ast.parse)
    for path, owner, method in re.findall(r"`([\w/]+\.py)`|`([A-Z]\w+)\.(\w+)`", text):
        if path:
            file = path
            continue
        classes = parse(text_of(f"vaultdb/{file}")).body
        body = next((part.body for part in classes if isinstance(part, ast.ClassDef) and part.name == owner), [])
        names = [part.name for part in body if isinstance(part, ast.FunctionDef | ast.AsyncFunctionDef)]
        assert method in names, f"ARCHITECTURE.md: {file}: {owner}.{method}"
        steps += 1
    assert steps > 20


def test_the_generated_pages_are_up_to_date() -> None:
    for page, text in generate.pages().items():
        assert text_of(page) == text, "run `make docs`"


def test_every_documented_route_exists() -> None:
    for page in PAGES:
        for method, path in re.findall(r"\b(GET|POST|PUT|DELETE) (/[\w/<>-]*(?:\.json)?)", text_of(page)):
            routes = [
                route
                for route in default_app().routes.values()
                if re.fullmatch(re.sub(r"<key>", ".+", re.sub(r"<(id|name)>", "[^/]+", route.path)), path)
            ]
            assert any(method == route.method for route in routes), f"{page}: {method} {path}"


def test_every_documented_setting_exists() -> None:
    sections = {name: set(getattr(kind, "__dataclass_fields__", ())) for name, kind in get_type_hints(Config).items()}
    fields = {*sections, *get_type_hints(NodeAddress), *get_type_hints(NodePlacement)}.union(*sections.values())
    for page in PAGES:
        for text in code_in_text(page) - STATUS_FIELDS:
            section, _, field = text.partition(".")
            if section in sections and re.fullmatch(r"[a-z_]+", field) and field not in ("md", "py"):
                assert field in sections[section], f"{page}: {text}"
            if variable := re.fullmatch(r"VAULTDB_([A-Z]+)__([A-Z_]+)=.*", text):
                assert variable[2].lower() in sections[variable[1].lower()], f"{page}: {text}"
            if re.match(r"[a-z_]+ = [\"\d]", text):
                assert tomllib.loads(text).keys() <= fields, f"{page}: {text}"


def test_the_documented_backup_manifest_fields_match() -> None:
    (shown,) = re.findall(r"^ +(\{.*\})$", checkpoint.__doc__ or "", re.MULTILINE | re.DOTALL)
    assert json.loads(shown.replace(", ...", "")).keys() == {
        "format",
        *(field.name for field in dataclasses.fields(Manifest)),
    }


@pytest.mark.parametrize("page", PAGES)
def test_no_issue_is_cited(page: str) -> None:
    assert re.findall(r"(?<![\w&(/])#\d+\b", prose(page)) == []
