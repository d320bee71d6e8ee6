"""Damaged files under real nodes: a short run of bench/faults/byte_flips.py."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_a_damaged_byte_is_noticed_or_does_not_matter() -> None:
    """Bytes are flipped in the files of each node in turn. The node either serves only correct
    values, or refuses to serve and names the file. The cluster keeps serving, and the rebuilt node has the same state
    as the others.

    Planted bugs: a damaged record is treated as the end of the log instead of a fatal error; the log's checksums are
    not verified.
    """
    found = measure("byte-flips", "--flips", "8", "--seed", "5").figures
    assert found["noticed"] + found["harmless"] == found["flips"] == 16, "those of a backup too"
