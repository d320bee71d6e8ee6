"""Tests of the format version in which the log is written."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.consensus.log_harness import VOTERS, change, entry, open_log
from tests.consensus.programs import NEWER
from vaultdb import versions
from vaultdb.consensus.log import format as fmt
from vaultdb.consensus.log.files import read_header, segment_numbers
from vaultdb.consensus.peers.roster import Roster, render
from vaultdb.raft.state import HardState


def test_a_new_segment_uses_the_active_format_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: a new format version is written before the upgrade is committed, which prevents a downgrade."""
    monkeypatch.setattr(versions, "NEWEST", NEWER)
    roster = Roster("ab", 4, {}, (), NEWER)
    log = open_log(tmp_path / "log")
    tail = log.tail()
    log.written(tail.write(None, [change(1, VOTERS._replace(context=render(roster)))], 1))
    log.written(tail.write(HardState(1, 3, 1), [entry(2)], 1))
    log.written(tail.write(None, [entry(3)], 1))
    tail.close()
    log.close()
    written = [read_header(tmp_path / "log", number)[0].version for number in segment_numbers(tmp_path / "log")]
    assert written[-2:] == [fmt.VERSION, NEWER.log]
    log = open_log(tmp_path / "log")
    assert log.last_index == 3
    log.close()
