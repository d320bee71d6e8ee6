"""Tests of when a node exits to be rebuilt, because the leader reports that it has lost data."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from vaultdb.consensus.members.admission import ExclusionReason
from vaultdb.consensus.members.data_loss import DataLossDetector
from vaultdb.consensus.peers.format import Notice
from vaultdb.errors import CorruptData
from vaultdb.runtime.clock import NS_PER_S


@pytest.mark.parametrize(
    ("auto_rebuild", "seconds", "exits"),
    [(True, [0, 2, 4, 5], True), (True, [0, 2, 4], False), (True, [0, 2, 5, 7], False), (False, [0, 2, 4, 5], False)],
)
def test_only_a_loss_that_is_reported_steadily_causes_a_rebuild(
    auto_rebuild: bool, seconds: list[int], exits: bool
) -> None:
    detector = DataLossDetector(auto_rebuild=auto_rebuild)
    for second in seconds:
        detector.on_notice(Notice(1, 0, ExclusionReason.WIPED, "its log is new; rebuild it"), second * NS_PER_S)
    with pytest.raises(CorruptData, match=r"lost data: its log is new$") if exits else nullcontext():
        detector.check()
