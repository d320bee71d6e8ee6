"""Provides a valid sample of every kind of message that a node accepts from clients and peers, as input for
mutation.
"""

from __future__ import annotations

from vaultdb.client._core.requests import (
    Append,
    Batch,
    Bounded,
    Delete,
    DeleteRange,
    Get,
    GetMany,
    GrantLease,
    Increment,
    KeepLease,
    KeyRange,
    Last,
    ListMembers,
    OpenSession,
    Put,
    PutMany,
    ReadLevel,
    Request,
    RevokeLease,
    ScanPage,
    Txn,
    WatchRequest,
    WriteId,
)
from vaultdb.client._transport import http_format, native_format
from vaultdb.client.expressions import Key
from vaultdb.consensus.peers import format as peers
from vaultdb.raft import messages as raft

_OPERATIONS = (Put("a", b"\xff", 60_000), Put("b", b"2", if_revision=3), Delete("c"), Increment("n", 2, 0, 9), Get("a"))
READS: tuple[Request, ...] = (
    Get("price"),
    Get("é/b", ReadLevel(Bounded(50))),
    GetMany(["price", "b"]),
    GetMany(["price", "b"], with_revisions=True),
    ScanPage(KeyRange(prefix="p"), limit=2),
    ScanPage(KeyRange(start="a", end="z"), ReadLevel("session", 1), reverse=True, keys_only=True),
)
"""One read request of each kind."""
WRITES: tuple[Request, ...] = (
    Put("price", b"100.50"),
    Put("price", b"", 60_000, if_revision=0),
    Put("b", b"\xff\r\n\0", lease="1f"),
    Batch([Put("a", b"1"), Put("b", b"")]),
    PutMany(["a", "b"], [b"1", b"2"]),
    Delete("price", if_revision=7),
    Increment("n", -3, min=-5),
    DeleteRange(KeyRange(prefix="p"), 10),
    Txn(
        [Key("a").revision < 7, Key("b").value == b"\xff", Key("c").exists],
        [_OPERATIONS[0], *_OPERATIONS[2:]],
        [Get("b")],
    ),
    Batch(_OPERATIONS),
    Append("t/", b"\xff", 60_000),
    Txn([], [Append("t/", b"1"), Last("t/")]),
    GrantLease(5_000),
    KeepLease("1f"),
    RevokeLease("1f"),
    OpenSession("name-1", 60_000),
)
"""One write request of each kind."""
_IDEMPOTENCY_KEY = WriteId("0a1b", 7, 5)
_VIEWS = ("/", "/status", "/metrics", "/health/ready", "/digest", "/cluster/members", "/auth/self", "/keys?count=true")
_WATCHES = (WatchRequest(KeyRange(prefix="p")), WatchRequest(KeyRange(start="a"), from_revision=1, conflate=True))


def http() -> list[bytes]:
    """Return HTTP requests of every kind except watches, which have no end."""
    found = [http_format.encode_request(request, None, "127.0.0.1") for request in (*READS, ListMembers(), *WRITES)]
    found += [
        http_format.encode_request(write, _IDEMPOTENCY_KEY, "127.0.0.1")
        for write in WRITES
        if not isinstance(write, OpenSession)
    ]
    found += [f"GET {path} HTTP/1.1\r\nHost: x\r\nAccept: */*\r\n\r\n".encode() for path in _VIEWS]
    body = b"5;a=b\r\n" + b'{"a":' + b'\r\n6\r\n "1"}\n\r\n0\r\nEnd: x\r\n\r\n'
    found.append(b"POST /key HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" + body)
    found.append(b"POST /append?prefix=t/&ttl_ms=60000 HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n1")
    found.append(b"PUT /key/a HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n1")
    found.append(b'GET /key/a HTTP/1.1\r\nHost: x\r\nIf-None-Match: "7", "8"\r\nConnection: close\r\n\r\n')
    found.append(b"GET http://x/key/a HTTP/1.1\r\nHost: x\r\nUpgrade: h2c\r\nConnection: Upgrade\r\n\r\n")
    return found


def native() -> list[bytes]:
    """Return Redis protocol requests, both for VaultDB's native commands and for standard Redis commands."""
    found = [native_format.encode_request(request, None) for request in (*READS, *WRITES, *_WATCHES)]
    found += [
        native_format.encode_request(write, _IDEMPOTENCY_KEY) for write in WRITES if not isinstance(write, OpenSession)
    ]
    return (
        found
        + [native_format.pack_command(tuple(line.split())) for line in _REDIS_COMMANDS]
        + [b"SET a 'b c'\r\nGET \"a\"\r\n"]
    )


_REDIS_COMMANDS = (
    *("HELLO 3", "PING", "SET a 1 EX 60 NX", "GET a", "MGET a b", "MSET a 1 b 2", "INCRBY n 3", "INCRBYFLOAT f 1.5"),
    *("APPEND a x", "GETRANGE a 0 -1", "SETRANGE a 3 x", "HSET h f 1 g 2", "HGETALL h", "HINCRBY h f 2", "DEL a b"),
    *("EXPIRE a 60", "PTTL a", "SCAN 0 MATCH a* COUNT 9", "KEYS a[b-d]?", "MULTI", "EXEC", "WATCH a", "SUBSCRIBE c"),
    *("PUBLISH c x", "INFO", "CONFIG GET *", "COMMAND DOCS get", "CLIENT SETNAME me", "TYPE a", "DBSIZE", "RESET"),
)

SENDER = peers.Sender("local", "0123456789abcdef0123456789abcdef", 0, (1 << 64) - 1, 1 << 61, 2, 100)
PEER_ITEMS: tuple[peers.PeerItem, ...] = (
    raft.VoteRequest(0, 1, 2, 3, 2, True, False),
    raft.VoteResponse(1, 0, 2, True, False),
    raft.Append(0, 1, 2, 3, 2, 3, [raft.Entry(2, 4, 1, b"payload"), raft.Entry(2, 5, 0, b"")]),
    raft.AppendResponse(1, 0, 2, False, 3, 2, 1),
    raft.Heartbeat(0, 1, 2, 3, 9, 1_000_000),
    raft.LongLeaseHeartbeat(0, 1, 2, 3, 9, 1_000_000, 232_000),
    raft.HeartbeatResponse(1, 0, 2, 9, 0),
    raft.ReadIndex(1, 0, 2, 1 << 62),
    raft.ReadIndexResponse(0, 1, 2, 1 << 62, 5),
    raft.TimeoutNow(0, 1, 2, 5),
    raft.LeaseRequest(0, 1, 2, 1_000, 5_000),
    raft.LeaseGrant(1, 0, 2, 5_000, 50_000, 7),
    raft.LeaseConfirmation(0, 1, 2, 7),
    peers.Forward(2, [(7, 1, False, b"proposal")]),
    peers.ForwardAnswer(2, [(7, 1, peers.REFUSED_BUSY)]),
    peers.Floor(2, 100),
    peers.Admin(1 << 61, "change", [{"change": "remove", "id": 3}], True),
    peers.Admin(1 << 61, "members", None, False),
    peers.AdminAnswer(1 << 61, True, {"leader": 1}),
    peers.AdminAnswer(1 << 61, False, ["not_found", "node 3 is not a member"]),
    peers.Notice(1 << 61, 7, 1, "an old copy"),
    peers.DurablePositions(2, [((1 << 64) - 1, 1 << 61, 2, 100)]),
    peers.Hello("127.0.0.1", 12000),
    peers.Offer(0, 1, 2, 5, 2, b"membership", "1f-1", {"format": 1, "files": []}),
    peers.Fetch("1f-1", 0, 1 << 40, 262_144),
    peers.VersionAnnouncement("0.1.0", [("peers", 3, 0)]),
    peers.PublicKeys(7, [(0, "3p7bfXt9wbTTW2HC7OQ1Nz+DQ8hbeGdNrfx+FG+IK08=")]),
)
"""One sample of each kind of message between nodes. InstallSnapshot is missing, because it is only ever sent as part of
an Offer, the message that announces a snapshot.
"""


def peer_frames(sender: peers.Sender = SENDER) -> list[bytes]:
    """Return a peer frame for each of PEER_ITEMS, and one frame that contains all of them."""
    return [peers.encode(sender, 1, [item]) for item in PEER_ITEMS] + [peers.encode(sender, 1, [*PEER_ITEMS])]
