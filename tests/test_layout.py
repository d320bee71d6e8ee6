"""The folders in `tests` mirror the packages, and each package lists its modules."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

TESTS = Path(__file__).parent
PROJECT = TESTS.parent
END_TO_END = {"clients", "documentation", "fuzzing", "model", "released", "simulation", "system"}
"""The folders whose tests span several packages."""


def folders_with(pattern: str, root: Path) -> set[str]:
    """Return the folders under `root` that have a matching file, without the underscores of private packages."""
    return {path.parent.relative_to(root).as_posix().replace("/_", "/") for path in root.glob(pattern)}


def test_every_package_has_a_folder_of_tests() -> None:
    assert folders_with("*/__init__.py", PROJECT / "vaultdb") <= folders_with("*/test_*.py", TESTS)


def test_every_folder_of_tests_is_named_after_a_package() -> None:
    unmatched = folders_with("**/test_*.py", TESTS) - folders_with("**/__init__.py", PROJECT / "vaultdb")
    assert {folder.split("/")[0] for folder in unmatched if not any((PROJECT / folder).glob("*.py"))} == END_TO_END


def test_the_guide_for_contributors_lists_the_end_to_end_folders() -> None:
    guide = (PROJECT / "CONTRIBUTING.md").read_text(encoding="utf-8")
    assert set(re.findall(r"^\| `tests/(\w+)` \|", guide, re.MULTILINE)) == END_TO_END


def listed_names(docstring: str) -> set[str]:
    """Return the names in the first column of a list, and those that the text marks as code, files or folders."""
    first_columns = re.findall(r"^ *((?:[\w./]+, )*[\w./]+)(?:  |$)", docstring, re.MULTILINE)
    marked = re.findall(r"`\w+`|(?<![\w/])\w+(?:\.py|/)", docstring)
    return set(re.findall(r"\w+", " ".join(first_columns + marked)))


@pytest.mark.parametrize("root", ["vaultdb", "monitor"])
def test_every_package_lists_its_modules(root: str) -> None:
    unlisted = []
    for file in sorted((PROJECT / root).rglob("__init__.py")):
        listed = listed_names(ast.get_docstring(ast.parse(file.read_text(encoding="utf-8"))) or "")
        parts = [*file.parent.glob("*.py"), *(inner.parent for inner in file.parent.glob("*/__init__.py"))]
        unlisted += [part for part in parts if part.stem not in {*listed, "__init__", "__main__"}]
    assert [str(part.relative_to(PROJECT)) for part in unlisted] == [], "list these in their package's __init__.py"
