"""Loads the pages of many commands together, instead of with a round trip for each page.

The pages are predicted from the arguments, and are only put into the cache. They count towards the limits of the
execution like any others. If they may have made it fail, it is repeated without them (`TxnAttempt.stop_prefetching`).
A command with many members needs none of this, because its handler uses `Tree.prefetched`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from vaultdb.api.resp.datatypes.sorted_set import decode_score, encode_score
from vaultdb.api.resp.txn.buffer import CommandCall, TxnBuffer
from vaultdb.btree.collection import Collection
from vaultdb.btree.tree import Search, prefetch

_MEMBERS = {
    **dict.fromkeys(b"hget hexists hstrlen hsetnx hincrby hincrbyfloat sismember".split(), slice(2, 3)),
    **dict.fromkeys(b"zscore zrank zrevrank".split(), slice(2, 3)),
    **dict.fromkeys(b"hmget hdel sadd srem smismember zrem zmscore".split(), slice(2, None)),
    **dict.fromkeys((b"hset", b"hmset"), slice(2, None, 2)),
    **dict.fromkeys((b"zadd", b"zincrby"), slice(-1, 2, -2)),
}
"""The words of each request that are fields or members. Some options of ZADD are taken for members."""
_BY_SCORE = frozenset(b"zadd zincrby zrem zrank zrevrank".split())
"""The commands that also find their members in the order of a sorted set."""
_LAST = b"\xff" * 16
"""A key in the last leaf of a list, of a stream, and of the order of a sorted set."""
_ENDS = {
    **dict.fromkeys(b"lpush lpushx lpop zpopmin".split(), None),
    **dict.fromkeys(b"rpush rpushx rpop zpopmax xadd".split(), _LAST),
}
_WINDOW_MEMBERS = 256
"""About this many members are prefetched at a time, so that their pages stay in the cache until they are used."""


def prefetched(buffer: TxnBuffer, calls: Sequence[CommandCall]) -> Iterator[CommandCall]:
    """Yield the calls, after loading the pages that the next ones will probably need."""
    start = words = 0
    for stop, call in enumerate(calls, 1):
        words += len(call.request[2 : 2 + _WINDOW_MEMBERS : 2]) or 1
        if words >= _WINDOW_MEMBERS or stop == len(calls):
            _prefetch(buffer, calls[start:stop])
            yield from calls[start:stop]
            start, words = stop, 0


def _prefetch(buffer: TxnBuffer, calls: Sequence[CommandCall]) -> None:
    collections: dict[bytes, Collection | None] = {}
    searches: list[Search] = []
    scored: list[tuple[Collection, Sequence[bytes]]] = []
    for call in calls:
        request = call.request
        if not 1 < len(request) <= _WINDOW_MEMBERS or not ((name := request[0]) in _MEMBERS or name in _ENDS):
            continue
        if (key := call.keys[0]) not in collections:
            buffer.checkpoint()
            collections[key] = buffer.collection(key) if buffer.has_key(key) else None
        if (collection := collections[key]) is None:
            continue
        if name in _ENDS:
            searches.append((collection.trees[collection.kind == "zset"], _ENDS[name]))
            continue
        for member in request[_MEMBERS[name]]:
            searches.append((collection.trees[0], member))
        if name in _BY_SCORE and collection.kind == "zset":
            scored.append((collection, request))
    prefetch([*dict.fromkeys(searches)])
    prefetch([search for collection, request in scored for search in _by_score(collection, request)])


def _by_score(collection: Collection, request: Sequence[bytes]) -> list[Search]:
    """Return the searches for the old and the new places of a request's members in the order of a sorted set."""
    (members, order), name = collection.trees, request[0]
    searches: list[Search] = []
    for at in range(len(request))[_MEMBERS[name]]:
        if (old := members.get(member := request[at])) is not None:
            searches.append((order, old + member))
        if name in (b"zadd", b"zincrby"):
            try:
                score = float(request[at - 1])
            except ValueError:
                continue
            score += decode_score(old) if old and name == b"zincrby" else 0
            searches.append((order, encode_score(score) + member))
    return searches
