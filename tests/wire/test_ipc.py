"""The messages between a node's processes keep their types, and malformed ones are refused."""

import pytest

from vaultdb.errors import BadRequest
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack, unpack
from vaultdb.wire.history import PurgeRecord, SearchResult, TimedRevision

REQUESTS = [
    ipc.Propose(7, 1, 9, False, b"proposal"),
    ipc.Applied(7, 5, 4, 1_000, 0),
    ipc.Entries(7, 6, [b"entry", b""]),
    ipc.Read(7, 1, 0, 0, 9, [b"key"]),
    ipc.Scan(7, 1, 0, 0, 9, 0, b"", b"", 10, 0, 0),
    ipc.HistoryQuery(7, 1, 0, 0, 9, ipc.VALUE, b"a", b"b", 3, ipc.NOW, 5),
]


@pytest.mark.parametrize("message", REQUESTS, ids=type)
def test_a_missing_extra_or_mistyped_field_is_refused(message):
    assert ipc.decode(ipc.encode(message)) == message
    good = unpack(ipc.encode(message))
    mistyped = [[*good[:at], bad, *good[at + 1 :]] for at in range(len(good)) for bad in (None, "text", 1.5, ["text"])]
    for fields in (good[:-1], [*good, 0], [99, *good[1:]], *mistyped):
        with pytest.raises(BadRequest):
            ipc.decode(pack(fields))


def test_an_unknown_kind_of_history_query_is_refused():
    with pytest.raises(BadRequest, match="<= 6"):
        ipc.decode(ipc.encode(ipc.HistoryQuery(7, 1, 0, 0, 9, 99, b"a", b"b", 3, ipc.NOW, 5)))


def test_the_parts_of_a_history_reply_keep_their_names():
    sent = ipc.HistoryReply(7, 1, 9, 8, 3, SearchResult(first_timed=TimedRevision(5, 10)), [PurgeRecord(6, 20, "ada")])
    reply = ipc.decode(ipc.encode(sent))
    assert (reply, reply.result.first_timed.time_ms, reply.purges[0].author) == (sent, 10, "ada")
