"""Each kind of history reply has a fixed encoding, and is decoded into the right named field."""

from __future__ import annotations

from typing import Any

import pytest

from vaultdb.wire import ipc
from vaultdb.wire.codec import pack, unpack
from vaultdb.wire.history import HistoryReply, PurgeRecord, SearchResult, TimedRevision, decode_reply, encode_reply


@pytest.mark.parametrize(
    ("kind", "result", "next_field"),
    [
        (ipc.VALUE, SearchResult([[b"k", None, [b"v", 4]]]), None),
        (ipc.DIFFERENCES, SearchResult(next_key=b"k"), b"k"),
        (ipc.KEYS, SearchResult(next_key=b""), b""),
        (ipc.KEYS, SearchResult(known_from=5), 5),
        (ipc.VERSIONS, SearchResult(next_revision=0), 0),
        (ipc.REVISION_AT_TIME, SearchResult(first_timed=TimedRevision(5, 1_000)), [5, 1_000]),
        (ipc.REVISION_AT_TIME, SearchResult(is_time_ambiguous=True), [-2, 0]),
    ],
)
def test_a_reply_survives_the_message(kind: int, result: SearchResult, next_field: Any) -> None:
    reply = HistoryReply(9, 8, 3, result, [PurgeRecord(6, 2_000, "ada")])
    fields = unpack(pack(encode_reply(reply)))
    assert fields == [9, 8, 3, result.rows, next_field, [[6, 2_000, "ada"]]]
    assert decode_reply(kind, *fields) == reply


def test_busy_is_sent_as_a_negative_oldest_revision() -> None:
    reply = HistoryReply(9, 8, 0, SearchResult(), [], is_busy=True)
    assert encode_reply(reply) == [9, 8, -2, [], None, []]
    assert decode_reply(ipc.VALUE, *encode_reply(reply)) == reply
