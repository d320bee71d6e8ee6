"""Damaged files under real nodes: a short run of bench/faults/byte_flips.py."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_a_damaged_byte_is_noticed_or_does_not_matter() -> None:
    """Catalogue row 32: bytes are flipped in the files of one node after the other. It serves right values only, or
    refuses and names the file; the cluster serves on; the rebuilt node has the others' state.

    Planted bugs that this caught: a damaged record that ends the log instead of the process; checksums of the log that
    are not compared.
    """
    found = measure("byte-flips", "--flips", "8", "--seed", "5").figures
    assert found["noticed"] + found["harmless"] == found["flips"] == 16, "those of a backup too"
