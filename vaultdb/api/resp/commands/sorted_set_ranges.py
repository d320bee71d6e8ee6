"""Commands for a range of a sorted set, which is given by rank, by score or by member."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from vaultdb.api.resp.arguments import Arguments, Options, parse_double, parse_integer
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.datatypes.access import check_reply, check_work, rank_range
from vaultdb.api.resp.datatypes.sorted_set import Scored, SortedSet, open_sorted_set, scored_reply, store_sorted_set
from vaultdb.api.resp.replies import SYNTAX, CommandError, Reply
from vaultdb.api.resp.txn.buffer import TxnBuffer

_Range = tuple[SortedSet, int, int]
_Finder = Callable[[TxnBuffer, bytes, bytes, bytes], _Range]
"""Takes a key with a lower and an upper bound, and returns the sorted set and the ranks between the bounds."""


def _by_rank(buffer: TxnBuffer, key: bytes, low: bytes, high: bytes) -> _Range:
    first, last = parse_integer(low), parse_integer(high)
    zset = open_sorted_set(buffer, key)
    return zset, *rank_range(first, last, len(zset))


def _by_score(buffer: TxnBuffer, key: bytes, low: bytes, high: bytes) -> _Range:
    lowest, highest = (
        parse_double((bound.removeprefix(b"(") or b"0").lstrip(), "ERR min or max is not a float", may_overflow=True)
        for bound in (low, high)
    )
    zset = open_sorted_set(buffer, key)
    start = zset.count_below(lowest, low.startswith(b"("))
    return zset, start, max(start, zset.count_below(highest, not high.startswith(b"(")))


def _by_member(buffer: TxnBuffer, key: bytes, low: bytes, high: bytes) -> _Range:
    """As in Redis, all members must have the same score. They then have the same ranks in both trees."""
    if not all(bound in (b"-", b"+") or bound.startswith((b"(", b"[")) for bound in (low, high)):
        raise CommandError("ERR min or max not valid string range item")
    zset = open_sorted_set(buffer, key)
    start, stop = (
        len(zset) if bound == b"+" else zset.members.rank(bound[1:] + (b"\0" if bound.startswith(after) else b""))
        for bound, after in ((low, b"("), (high, b"["))
    )
    return zset, start, max(start, stop)


def _select(
    buffer: TxnBuffer, arguments: Arguments, find: _Finder | None, reverse: bool | None, *, stores: bool = False
) -> tuple[Iterator[Scored], bool]:
    """Return the members that a form of ZRANGE selects, and whether WITHSCORES was given. `find` and `reverse` are None
    if the options may choose them.
    """
    (key, low, high), options = arguments[:3], Options(arguments[3:])
    offset, count, with_scores = 0, -1, False
    for option in options.names():
        if option == b"WITHSCORES" and not stores:
            with_scores = True
        elif option == b"LIMIT":
            offset, count = map(parse_integer, (options.value(), options.value()))
        elif option == b"REV" and reverse is None:
            reverse = True
        elif option in (b"BYSCORE", b"BYLEX") and find is None:
            find = _by_score if option == b"BYSCORE" else _by_member
        else:
            raise CommandError(SYNTAX)
    if with_scores and find is _by_member:
        raise CommandError(f"{SYNTAX}, WITHSCORES not supported in combination with BYLEX")
    if find is None or find is _by_rank:
        if count != -1:
            raise CommandError(f"{SYNTAX}, LIMIT is only supported in combination with either BYSCORE or BYLEX")
        zset, offset, end = _by_rank(buffer, key, low, high)
        start, stop = 0, len(zset)
    else:
        zset, start, stop = find(buffer, key, high, low) if reverse else find(buffer, key, low, high)
        end = offset if offset < 0 else stop - start if count < 0 else min(offset + count, stop - start)
    start, stop = (stop - end, stop - offset) if reverse else (start + offset, start + end)
    if stores:
        check_work(stop - start, zset.order.size_between(start, stop))
    else:
        check_reply(zset.order, start, stop)
    return zset.read(start, stop, bool(reverse)), with_scores


def _zrange(find: _Finder | None, buffer: TxnBuffer, arguments: Arguments, *, reverse: bool | None = False) -> Reply:
    return scored_reply(*_select(buffer, arguments, find, reverse))


def _zrangestore(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    items, _ = _select(buffer, arguments[1:], None, None, stores=True)
    return store_sorted_set(buffer, arguments[0], items)


def _count(find: _Finder, buffer: TxnBuffer, arguments: Arguments) -> Reply:
    _, start, stop = find(buffer, *arguments)
    return stop - start


def _remove(find: _Finder, buffer: TxnBuffer, arguments: Arguments) -> Reply:
    zset, start, stop = find(buffer, *arguments)
    if start < stop:
        zset.remove(start, stop)
        buffer.put_collection(arguments[0], zset.collection)
    return stop - start


_read = partial(KeyCommand, group="sorted-set")
_write = partial(_read, writes=True)
_LIMIT = "[LIMIT offset count]"

COMMANDS = (
    _read(f"zrange key min max [BYSCORE | BYLEX] [REV] {_LIMIT} [WITHSCORES]", "Get a range of members",
        partial(_zrange, None, reverse=None)),
    _write(f"zrangestore destination source min max [BYSCORE | BYLEX] [REV] {_LIMIT}", "Store a range of members",
        _zrangestore),
    _read("zrevrange key start stop [WITHSCORES]", "Get a range of ranks in reverse order",
        partial(_zrange, _by_rank, reverse=True)),
    _read(f"zrangebyscore key min max [WITHSCORES] {_LIMIT}", "Get a range of scores", partial(_zrange, _by_score)),
    _read(f"zrevrangebyscore key max min [WITHSCORES] {_LIMIT}", "Get a range of scores in reverse order",
        partial(_zrange, _by_score, reverse=True)),
    _read(f"zrangebylex key min max {_LIMIT}", "Get a lexicographical range", partial(_zrange, _by_member)),
    _read(f"zrevrangebylex key max min {_LIMIT}", "Get a lexicographical range in reverse order",
        partial(_zrange, _by_member, reverse=True)),
    _read("zcount key min max", "Count the members in a range of scores", partial(_count, _by_score)),
    _read("zlexcount key min max", "Count the members in a lexicographical range", partial(_count, _by_member)),
    _write("zremrangebyrank key start stop", "Remove a range of ranks", partial(_remove, _by_rank)),
    _write("zremrangebyscore key min max", "Remove a range of scores", partial(_remove, _by_score)),
    _write("zremrangebylex key min max", "Remove a lexicographical range", partial(_remove, _by_member)),
)  # fmt: skip
