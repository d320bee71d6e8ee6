"""Decoding log entries, including malformed ones."""

from __future__ import annotations

from typing import Any

import pytest

from tests.kv.memory_store import MemoryStore
from vaultdb.errors import CorruptData
from vaultdb.kv.machine import StateMachine
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.apply.entries import DecodedEntry, decode_entry
from vaultdb.storage.counters import StorageCounters
from vaultdb.wire.codec import pack


def test_an_entry_yields_its_stamp_and_proposals() -> None:
    requests = [[1, [1, [b"k", b"v"]]], [2, [2, [b"k"]]]]
    payload = pack([77, [[3, 1234, 9, pack(requests)], [4, 5678, 1, pack([])]]])
    assert decode_entry(1, payload) == DecodedEntry(77, [(3, 1234, 9, pack(requests)), (4, 5678, 1, pack([]))], None)


def test_golden_bytes() -> None:
    """This format is stored in the log of every node, so it must always remain readable."""
    payload = bytes.fromhex("924d919403cd04d209c40c919201920192c4016bc40176")
    assert decode_entry(1, payload) == DecodedEntry(77, [(3, 1234, 9, pack([[1, [1, [b"k", b"v"]]]]))], None)


def test_an_entry_may_say_how_far_log_time_is_behind() -> None:
    assert decode_entry(1, bytes.fromhex("934d90cd03e8")) == DecodedEntry(77, [], 1_000)
    assert decode_entry(1, pack([77, [], -5])).behind_ms == -5


def test_an_empty_payload_is_a_no_op() -> None:
    assert decode_entry(1, b"") == DecodedEntry(0, [], None)


@pytest.mark.parametrize(
    "payload",
    [
        b"\xc1",
        b"\x93",
        pack(7) + b"\x00",
        pack(None),
        pack([]),
        pack([1]),
        pack(["now", []]),
        pack([-1, []]),
        pack([2**63, []]),
        pack([1, {}]),
        pack([1, [], "more"]),
        pack([1, [], 2**62]),
        pack([1, [], 1, 2]),
        pack([1, [7]]),
        pack([1, [[0, 1, 2]]]),
        pack([1, [["node0", 1, 2, b"\x90"]]]),
        pack([1, [[0, 1, 2, "text"]]]),
    ],
    ids=repr,
)
def test_an_entry_that_cannot_be_read_ends_the_process_and_names_its_index(payload: bytes) -> None:
    """Planted bug: the entry is skipped. This replica would then silently diverge from one that can read it."""
    with pytest.raises(CorruptData, match="index 4711"):
        decode_entry(4711, payload)


@pytest.mark.parametrize("packed", [b"", b"\xc1", b"\x92\x01", b"\x90\x90", b"\xa1\xff", b"\x91" * 2000], ids=repr)
def test_a_proposal_that_cannot_be_read_does_not_spoil_its_entry(packed: bytes) -> None:
    good: list[Any] = [[1, [2, [b"k"]]]]
    payload = pack([1, [[0, 1, 1, packed], [0, 1, 2, pack(good)]]])
    counters = StorageCounters()
    applier = Applier(StateMachine(MemoryStore()), 0, counters)
    applier.apply(1, [payload])
    assert (applier.write(), counters.proposals_unreadable_total) == ({1: [(1, 0, 0, 0)]}, 1)
