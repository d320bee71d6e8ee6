"""Records Redis collections of every type, as a program version has stored them. Folders are named as in past.py.

collections.tar.xz    data directories of three nodes that were killed, so that the newest writes are only in the logs
collections.json      the formats in use, and a digest of the reply to each read

Since version 8 of the commands, a recording also has marked strings, a transaction that was replicated in pieces, and a
hold.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

from bench.harness.cluster import LocalCluster
from tests.api.resp.wire import Request, Wire
from tests.patient import PatientCluster
from tests.released import past, state
from tests.released.documents import text_of
from tests.released.releases import folders_with

COLLECTIONS = "collections.json"
FOLDERS = folders_with(COLLECTIONS)
PREFIXES = ("flushed/", "logged/")
READS = (
    "LRANGE {}list 0 -1", "LRANGE {}short 0 -1", "LRANGE {}staged 0 -1", "SMEMBERS {}set", "HGETALL {}hash",
    "ZRANGE {}zset 0 -1 WITHSCORES", "ZRANK {}zset m00000000000000000007", "XRANGE {}stream - +",
    "XPENDING {}stream group", "XINFO GROUPS {}stream", "EXISTS {}deleted", "LRANGE __redis_db3__/{}list 0 -1",
)  # fmt: skip
_HISTORY_REVISIONS = 200
_JSON = '{"name":"Ann"}'
_LARGE = """
for i = 1, 9 do redis.call('SET', KEYS[1] .. i, string.rep(i, 1000000)) end
redis.call('SET', KEYS[1] .. 'marked', ARGV[1])
"""
_MEMBERS = [b"m%020d" % number for number in range(400)] + [b"", b"\xff\x00"]


def ask(cluster: LocalCluster, node: int, *requests: Request) -> list[object]:
    """Send one request at a time, and return the replies, none of which may be an error."""
    with closing(Wire(cluster.ports(node)["native"])) as wire:
        replies = [wire.ask(*request) for request in requests]
    assert [reply for reply in replies if isinstance(reply, str)] == []
    return replies


def answers(cluster: LocalCluster, node: int, reads: Iterable[str]) -> dict[str, str]:
    """Return a digest of the reply to each read, which is a Redis command or the target of a `GET /diff`."""
    return {read: hashlib.sha256(repr(_reply(cluster, node, read)).encode()).hexdigest() for read in reads}


def _reply(cluster: LocalCluster, node: int, read: str) -> object:
    if not read.startswith("/"):
        return ask(cluster, node, tuple(read.split()))[0]
    reply = cluster.request(node, "GET", read)
    assert reply.status == 200, reply
    (difference,) = reply.json["keys"]
    return difference["after"]["value"], difference["after"].get("redis_string")


class _PlacedCluster(PatientCluster):
    """Its roster has sites and priorities, which came with the same format as collections."""

    def placement_of(self, _node: int) -> list[str]:
        return ['site = "east"', "leader_priority = 1"]


def record(release: Path) -> None:
    settings = {"api.json_hash_bytes_max": "8192", "storage.flush_interval_ms": "600000"}
    settings["storage.history_revisions"] = str(_HISTORY_REVISIONS)
    with _PlacedCluster(state.NODES, settings=settings) as cluster:
        in_use = cluster.request(0, "GET", "/cluster/version").json["in_use"]
        reads = [read.format(prefix) for prefix in PREFIXES for read in READS]
        for node, prefix in enumerate(PREFIXES):
            if node:
                cluster.stop()
                cluster.start()
            if in_use["commands"] >= 8:
                reads += _write_version_8(cluster, node, prefix)
            ask(cluster, node, *_writes(prefix))
        cluster.digests()
        document = {"in_use": in_use, "answers": answers(cluster, 2, reads)}
        for node in range(state.NODES):
            cluster.kill(node)
        state.pack(cluster.directory, release / "collections.tar.xz", "collections")
    (release / COLLECTIONS).write_text(text_of(document) + "\n", encoding="utf-8")


def _write_version_8(cluster: LocalCluster, node: int, prefix: str) -> list[str]:
    """Return the reads that show the writes. They include earlier values, from a retention rule and from the parts of a
    large revision.
    """

    def diffs(write: Request, *keys: str) -> list[str]:
        before = cluster.digests()["revision"]
        ask(cluster, node, write)
        after = cluster.digests()["revision"]
        ask(cluster, node, *(("SET", key, "later") for key in keys))
        return [f"/diff?prefix={key}&from_revision={before}&to_revision={after}" for key in keys]

    kept, large = f"{prefix}kept", f"{prefix}large/"
    assert cluster.request(node, "PUT", f"/retention?prefix={kept}").status == 200
    past.wait_for_rules(cluster, range(state.NODES))
    reads = diffs(("SET", kept, _JSON), kept)
    if prefix == PREFIXES[0]:  # Afterwards, only the retention rule has the marked value.
        ask(cluster, node, *[("INCR", "filler")] * _HISTORY_REVISIONS)
    reads += diffs(("EVAL", _LARGE, 1, large, _JSON), f"{large}1", f"{large}marked")
    ask(cluster, node, ("SET", f"{prefix}marked", _JSON), ("SET", f"{prefix}expiring", _JSON, "EX", 300_000_000))
    held = {"compare": [{"key": f"{prefix}held", "exists": False}], "then": [{"put": f"{prefix}held", "value": _JSON}]}
    assert cluster.request(node, "POST", "/txn", json.dumps(held | {"hold": 1}).encode()).json["succeeded"]
    strings = [f"{command} {prefix}{key}" for command in ("TYPE", "GET") for key in ("marked", "expiring", "held")]
    return [*reads, *strings, f"GET {large}9"]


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
