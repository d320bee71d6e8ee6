"""Records Redis collections of every type, as a program version has stored them. Folders are named as in past.py.

collections.tar.xz    data directories of three nodes that were killed, so that the newest writes are only in the logs
collections.json      the formats in use, and a digest of the reply to each of `READS`
"""

from __future__ import annotations

import hashlib
from contextlib import closing
from pathlib import Path

from bench.harness.cluster import LocalCluster
from tests.api.resp.wire import Request, Wire
from tests.patient import PatientCluster
from tests.released import state
from tests.released.documents import text_of
from tests.released.releases import HERE

COLLECTIONS = "collections.json"
FOLDERS = sorted(path.parent for path in HERE.glob(f"*/{COLLECTIONS}"))
PREFIXES = ("flushed/", "logged/")
READS = (
    "LRANGE {}list 0 -1", "LRANGE {}short 0 -1", "LRANGE {}staged 0 -1", "SMEMBERS {}set", "HGETALL {}hash",
    "ZRANGE {}zset 0 -1 WITHSCORES", "ZRANK {}zset m00000000000000000007", "XRANGE {}stream - +",
    "XPENDING {}stream group", "XINFO GROUPS {}stream", "EXISTS {}deleted", "LRANGE __redis_db3__/{}list 0 -1",
)  # fmt: skip
_MEMBERS = [b"m%020d" % number for number in range(400)] + [b"", b"\xff\x00"]


def ask(cluster: LocalCluster, node: int, *requests: Request) -> list[object]:
    """Send one request at a time, and return the replies, none of which may be an error."""
    with closing(Wire(cluster.ports(node)["native"])) as wire:
        replies = [wire.ask(*request) for request in requests]
    assert [reply for reply in replies if isinstance(reply, str)] == []
    return replies


def answers(cluster: LocalCluster, node: int) -> dict[str, str]:
    reads = [read.format(prefix) for prefix in PREFIXES for read in READS]
    replies = ask(cluster, node, *(tuple(read.split()) for read in reads))
    return {read: hashlib.sha256(repr(reply).encode()).hexdigest() for read, reply in zip(reads, replies, strict=True)}


class _PlacedCluster(PatientCluster):
    """Its roster has sites and priorities, which came with the same format as collections."""

    def placement_of(self, _node: int) -> list[str]:
        return ['site = "east"', "leader_priority = 1"]


def record(release: Path) -> None:
    settings = {"api.json_hash_bytes_max": "8192", "storage.flush_interval_ms": "600000"}
    with _PlacedCluster(state.NODES, settings=settings) as cluster:
        ask(cluster, 0, *_writes(PREFIXES[0]))
        cluster.stop()
        cluster.start()
        ask(cluster, 1, *_writes(PREFIXES[1]))
        cluster.digests()
        in_use = cluster.request(0, "GET", "/cluster/version").json["in_use"]
        document = {"in_use": in_use, "answers": answers(cluster, 2)}
        for node in range(state.NODES):
            cluster.kill(node)
        state.pack(cluster.directory, release / "collections.tar.xz", "collections")
    (release / COLLECTIONS).write_text(text_of(document) + "\n", encoding="utf-8")


def _writes(prefix: str) -> list[Request]:
    stream = f"{prefix}stream"
    return [
        *(("RPUSH", f"{prefix}deleted", *[b"x" * 900_000] * 2) for _ in range(3)),
        ("COPY", f"{prefix}deleted", f"{prefix}staged"),
        ("DEL", f"{prefix}deleted"),
        ("RPUSH", f"{prefix}renamed", *_MEMBERS),
        ("LTRIM", f"{prefix}renamed", 150, -1),
        ("RENAME", f"{prefix}renamed", f"{prefix}list"),
        ("RPUSH", f"{prefix}short", "only"),
        ("SADD", f"{prefix}set", *_MEMBERS),
        ("EXPIRE", f"{prefix}set", 300_000_000),
        ("HSET", f"{prefix}hash", *_MEMBERS),
        ("ZADD", f"{prefix}zset", *(part for at, one in enumerate(_MEMBERS) for part in (str(2.5 - at % 9), one))),
        *(("XADD", stream, f"{number}-1", "field", "value" * 40) for number in range(30)),
        ("XGROUP", "CREATE", stream, "group", 0),
        ("XREADGROUP", "GROUP", "group", "worker", "COUNT", 5, "STREAMS", stream, ">"),
        ("XACK", stream, "group", "1-1"),
        ("XDEL", stream, "2-1"),
        ("SELECT", 3),
        ("RPUSH", f"{prefix}list", "separate"),
    ]
