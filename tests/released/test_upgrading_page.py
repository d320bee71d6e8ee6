"""docs/operating/upgrading.md names every version of every format that the source knows."""

from __future__ import annotations

import re

from tests.released import formats, state
from tests.released.releases import RELEASES
from vaultdb.versions import NEWEST

PAGE = formats.SOURCE / "docs/operating/upgrading.md"
_ROW = re.compile(r"^\| [^|]+ \| (\d+) \| `([0-9a-f]{7}|next)` \| `(vaultdb/[^`]+)` \|", re.MULTILINE)
"""Version, the commit that brought it (`next` until that is released), module."""


def rows() -> dict[tuple[str, int], str]:
    found = _ROW.findall(PAGE.read_text(encoding="utf-8"))
    return {(module, int(version)): commit for version, commit, module in found}


def test_every_version_has_its_line() -> None:
    """Those that the source names, and those that a release wrote, which have a commit."""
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
    assert [line for line in released if lines[line] == "next"] == [], "these were released: name the commit"


def test_a_new_version_of_a_shared_format_is_one_that_can_be_switched_on() -> None:
    """Planted bug: a module writes a new version, and nodes of the release before are not asked."""
    newest = formats.versions()
    assert {name: newest[name] for name in NEWEST._fields} == NEWEST._asdict()
