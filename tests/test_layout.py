"""The folders in `tests` mirror the packages."""

from __future__ import annotations

from pathlib import Path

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
