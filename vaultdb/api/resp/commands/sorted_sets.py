"""Commands for the members of a sorted set. See also sorted_set_ranges.py and sorted_set_algebra.py."""

from __future__ import annotations

import math
from functools import partial
from itertools import takewhile

from vaultdb.api.resp.arguments import (
    Arguments,
    counted_keys,
    parse_at_least,
    parse_double,
    parse_multi_pop,
    parse_sample,
    parse_timeout_ms,
)
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.datatypes.access import (
    check_elements,
    check_reply,
    check_work,
    end_range,
    in_order,
    keys_to_change,
    paced_arguments,
    random_items,
)
from vaultdb.api.resp.datatypes.scanning import parse_cursor, scan_tree
from vaultdb.api.resp.datatypes.sorted_set import decode_score, open_sorted_set, scored_reply
from vaultdb.api.resp.replies import NULL_ARRAY, SYNTAX, Blocked, CommandError, Reply, format_double, wrong_arity
from vaultdb.api.resp.txn.buffer import TxnBuffer

_ADD_FLAGS = frozenset((b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"))
_ENDS = b"MIN", b"MAX"


def _parse_zadd(buffer: TxnBuffer, words: Arguments) -> tuple[set[bytes], list[float], list[bytes]]:
    given = list(takewhile(_ADD_FLAGS.__contains__, map(bytes.upper, words)))
    flags, pairs = set(given), words[len(given) :]
    if not pairs or len(pairs) % 2:
        raise CommandError(SYNTAX)
    if b"NX" in flags and b"XX" in flags:
        raise CommandError("ERR XX and NX options at the same time are not compatible")
    if flags and len(flags & {b"NX", b"GT", b"LT"}) > 1:
        raise CommandError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in flags and len(pairs) > 2:
        raise CommandError("ERR INCR option supports a single increment-element pair")
    check_elements(pairs)
    return flags, list(map(parse_double, paced_arguments(buffer, pairs[::2]))), pairs[1::2]


def _new_score(flags: set[bytes], old: float | None, score: float) -> float | None:
    """Return the score that ZADD gives a member, or None if its conditions do not hold."""
    if old is None:
        return None if b"XX" in flags else score
    if b"NX" in flags:
        return None
    if b"INCR" in flags and math.isnan(score := score + old):
        raise CommandError("ERR resulting score is not a number (NaN)")
    return None if (b"GT" in flags and score <= old) or (b"LT" in flags and score >= old) else score


def _zadd(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    flags, scores, members = _parse_zadd(buffer, arguments[1:])
    zset, count, new = open_sorted_set(buffer, arguments[0]), 0, None
    changes: dict[bytes, float] = {}
    for member, score in zip(keys_to_change(zset.members, members), scores, strict=True):
        old = changes[member] if member in changes else zset.score(member)
        new = _new_score(flags, old, score)
        if new is not None and new != old:
            changes[member] = new
            count += old is None or b"CH" in flags
    if changes:
        zset.update(changes)
        buffer.put_collection(arguments[0], zset.collection)
    return new if b"INCR" in flags else count


def _zincrby(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    return _zadd(buffer, [arguments[0], b"INCR", *arguments[1:]])


def _zrem(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    zset = open_sorted_set(buffer, arguments[0])
    if count := zset.delete(arguments[1:]):
        buffer.put_collection(arguments[0], zset.collection)
    return count


def _zscore(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    return open_sorted_set(buffer, arguments[0]).score(arguments[1])


def _zmscore(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    zset = open_sorted_set(buffer, arguments[0])
    return list(map(zset.score, zset.members.prefetched(arguments[1:])))


def _zrank(buffer: TxnBuffer, arguments: Arguments, *, reverse: bool = False) -> Reply:
    key, member, *options = arguments
    if len(options) > 1:
        raise wrong_arity("zrevrank" if reverse else "zrank")
    if options and options[0].upper() != b"WITHSCORE":
        raise CommandError(SYNTAX)
    zset = open_sorted_set(buffer, key)
    if (rank := zset.rank(member)) is None:
        return NULL_ARRAY if options else None
    rank = len(zset) - 1 - rank if reverse else rank
    return [rank, zset.score(member)] if options else rank


def _take_from_first(buffer: TxnBuffer, keys: list[bytes], highest: bool, count: int) -> Reply:
    """Pop from the first sorted set that exists. Return its key and the pairs of member and score, or None."""
    for key in paced_arguments(buffer, keys):
        if (zset := open_sorted_set(buffer, key)) and count:
            start, stop = end_range(len(zset), count, highest)
            check_reply(zset.order, start, stop)
            check_work(min(count, len(zset) - count))
            pairs = list(map(list, zset.read(start, stop, highest)))
            zset.remove(start, stop)
            buffer.put_collection(key, zset.collection)
            return [key, pairs]
    return None


def _zpop(buffer: TxnBuffer, arguments: Arguments, *, highest: bool) -> Reply:
    key, *count = arguments
    if len(count) > 1:
        raise CommandError(SYNTAX)
    taken = _take_from_first(buffer, [key], highest, parse_at_least(count[0], 0) if count else 1)
    return [] if taken is None else scored_reply(taken[1], True) if count else taken[1][0]


def _bzpop(buffer: TxnBuffer, arguments: Arguments, *, highest: bool) -> Reply:
    keys, timeout_ms = arguments[:-1], parse_timeout_ms(arguments[-1], buffer.wall_ms)
    taken = _take_from_first(buffer, keys, highest, 1)
    return [taken[0], *taken[1][0]] if taken else Blocked(keys, timeout_ms)


def _zmpop(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    return _take_from_first(buffer, *parse_multi_pop(arguments, *_ENDS)) or NULL_ARRAY


def _bzmpop(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    keys, highest, count = parse_multi_pop(arguments[1:], *_ENDS)
    timeout_ms = parse_timeout_ms(arguments[0], buffer.wall_ms)
    return _take_from_first(buffer, keys, highest, count) or Blocked(keys, timeout_ms, elements=count)


def _zrandmember(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    count, with_scores = parse_sample(arguments[1:], b"WITHSCORES")
    items = random_items(buffer, open_sorted_set(buffer, arguments[0]).members, count, with_values=True)
    reply = scored_reply(((member, decode_score(score)) for member, score in items), with_scores)
    return reply if len(arguments) > 1 else next(iter(reply), None)


def _zscan(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, cursor, *options = arguments
    number, tree = parse_cursor(cursor), open_sorted_set(buffer, key).members
    cursor, items = scan_tree(key, number, tree, options)
    by_score = in_order(tree.source, (item[::-1] for item in items))  # the order of a small sorted set in Redis
    return [cursor, [part for score, member in by_score for part in (member, format_double(decode_score(score)))]]


_read = partial(KeyCommand, group="sorted-set")
_write = partial(_read, writes=True)
_popping = partial(_write, pops=True)
_block = partial(_popping, blocks=True)

COMMANDS = (
    _write("zadd key [NX | XX] [GT | LT] [CH] [INCR] (score member)+", "Add members, or change their scores", _zadd),
    _write("zincrby key increment member", "Add a number to a member's score", _zincrby),
    _write("zrem key member+", "Remove members", _zrem),
    _read("zcard key", "Count the members", lambda buffer, arguments: len(open_sorted_set(buffer, arguments[0]))),
    _read("zscore key member", "Get a member's score", _zscore),
    _read("zmscore key member+", "Get the scores of several members", _zmscore),
    _read("zrank key member [WITHSCORE]", "Get a member's rank, counted from the lowest score", _zrank),
    _read("zrevrank key member [WITHSCORE]", "Get a member's rank, counted from the highest score",
        partial(_zrank, reverse=True)),
    _popping("zpopmin key [count]", "Pop the members with the lowest scores", partial(_zpop, highest=False)),
    _popping("zpopmax key [count]", "Pop the members with the highest scores", partial(_zpop, highest=True)),
    _block("bzpopmin key+ timeout", "Pop the lowest member, or wait for one", partial(_bzpop, highest=False)),
    _block("bzpopmax key+ timeout", "Pop the highest member, or wait for one", partial(_bzpop, highest=True)),
    _popping("zmpop numkeys key+ (MIN | MAX) [COUNT count]", "Pop from the first sorted set that exists",
        _zmpop, find_keys=counted_keys),
    _block("bzmpop timeout numkeys key+ (MIN | MAX) [COUNT count]",
        "Pop from the first sorted set that exists, or wait for one",
        _bzmpop, find_keys=lambda arguments: counted_keys(arguments[1:])),
    _read("zrandmember key [count [WITHSCORES]]", "Get random members", _zrandmember),
    _read("zscan key cursor [MATCH pattern] [COUNT count]", "Iterate over the members and their scores", _zscan),
)  # fmt: skip
