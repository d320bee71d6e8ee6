"""docs/operating/upgrading.md lists every version of every format in the source code."""

from __future__ import annotations

import re

from bench.harness.machines import PREVIOUS_RELEASE
from tests.released import formats, state
from tests.released.releases import RELEASES
from vaultdb.versions import NEWEST

PAGE = formats.SOURCE / "docs/operating/upgrading.md"
_ROW = re.compile(r"^\| [^|]+ \| ([^|]+) \| `(vaultdb/[^`]+)` \|", re.MULTILINE)
"""Captures a row's versions, each with the release that introduced it, and the module."""


def rows() -> dict[tuple[str, int], str]:
    found = _ROW.findall(PAGE.read_text(encoding="utf-8"))
    return {
        (module, int(version)): release
        for versions, module in found
        for version, release in re.findall(r"(\d+) \(([^,)]+)", versions)
    }


def test_every_version_has_its_line() -> None:
    """The table lists the versions in the source code and those that a release wrote."""
    in_source = {(module, version) for module, versions in formats.numbers().items() for version in versions}
    released = {
        (formats.FORMATS[name], version)
        for release in RELEASES
        for name, version in state.expected(release)["formats"].items()
    }
    lines = rows()
    assert (in_source | released) - lines.keys() == set(), "docs/operating/upgrading.md has no line for these"
    assert lines.keys() - (in_source | released) == set(), (
        "docs/operating/upgrading.md has lines for what nobody writes or reads"
    )
    text = PAGE.read_text(encoding="utf-8")
    with_commit = set(re.findall(r"^\| (\d[\d.]+) \| `[0-9a-f]{7}`", text, re.MULTILINE))
    assert {lines[line] for line in released} <= with_commit, "these were released: name the commit"


def test_chaos_runs_upgrade_from_the_latest_release() -> None:
    latest = RELEASES[-1]
    assert latest.name == PREVIOUS_RELEASE


def test_a_new_version_of_a_shared_format_is_one_that_can_be_switched_on() -> None:
    """Planted bug: a module writes a new format version without checking that the nodes of the previous release support
    it.
    """
    newest = formats.versions()
    assert {name: newest[name] for name in NEWEST._fields} == NEWEST._asdict()
