"""Commands for sets."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from heapq import merge
from itertools import groupby, islice

from vaultdb.api.resp.arguments import NO_KEYS, Arguments, Options, counted_keys, parse_at_least, parse_signed_count
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.datatypes.access import (
    by_length,
    check_elements,
    check_inputs,
    common_keys,
    delete_keys,
    difference,
    open_collection,
    open_inputs,
    paced,
    put_items,
    random_items,
    read_items,
    store_result,
)
from vaultdb.api.resp.datatypes.scanning import parse_cursor, scan_tree
from vaultdb.api.resp.replies import SYNTAX, CommandError, Reply, SetReply
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.btree.tree import Tree

_Operation = Callable[[list[Tree]], Iterable[bytes]]


def _members(buffer: TxnBuffer, key: bytes) -> Tree:
    return open_collection(buffer, key, "set").trees[0]


def _sadd(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, *members = arguments
    found = open_collection(buffer, key, "set")
    check_elements(members)
    items = dict.fromkeys(members, b"")
    if count := len(items) - len(put_items(found.trees[0], items)):
        buffer.put_collection(key, found)
    return count


def _srem(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    found = open_collection(buffer, arguments[0], "set")
    if count := delete_keys(found.trees[0], arguments[1:]):
        buffer.put_collection(arguments[0], found)
    return count


def _smove(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    source_key, target_key, member = arguments
    source = open_collection(buffer, source_key, "set")
    if source.is_empty:
        return 0
    _members(buffer, target_key)  # a wrong type is an error even if the member is missing
    if source.trees[0].delete(member) is None:
        return 0
    if source_key != target_key:
        _sadd(buffer, [target_key, member])
        buffer.put_collection(source_key, source)
    return 1


def _smismember(buffer: TxnBuffer, arguments: Arguments) -> list[int]:
    tree = _members(buffer, arguments[0])
    return [int(tree.get(member) is not None) for member in tree.prefetched(arguments[1:])]


def _smembers(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    tree = _members(buffer, arguments[0])
    return SetReply(member for member, _ in read_items(tree, 0, len(tree)))


def _sample(buffer: TxnBuffer, arguments: Arguments, parse_count: Callable[[bytes], int]) -> list[bytes]:
    if len(arguments) > 2:
        raise CommandError(SYNTAX)
    count = parse_count(arguments[1]) if len(arguments) > 1 else 1
    return [member for (member,) in random_items(buffer, _members(buffer, arguments[0]), count)]


def _srandmember(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    members = _sample(buffer, arguments, parse_signed_count)
    return members if len(arguments) > 1 else next(iter(members), None)


def _spop(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    members = _sample(buffer, arguments, partial(parse_at_least, minimum=0))
    _srem(buffer, [arguments[0], *members])
    return SetReply(members) if len(arguments) > 1 else next(iter(members), None)


def _sscan(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, cursor, *options = arguments
    cursor, items = scan_tree(key, parse_cursor(cursor), _members(buffer, key), options)
    return [cursor, [member for member, _ in items]]


def _union(trees: list[Tree]) -> Iterable[bytes]:
    trees, source = by_length(trees), trees[0].source
    check_inputs(trees)
    items = merge(*[tree.items() for tree in paced(source, trees) if tree])
    return (member for (member, _), _ in groupby(paced(source, items)))


def _intersection(trees: list[Tree]) -> Iterable[bytes]:
    check_inputs(by_length(trees)[:1])
    return common_keys(trees)


def _combine(operation: _Operation, buffer: TxnBuffer, keys: Arguments) -> Reply:
    return SetReply(operation(open_inputs(buffer, keys, "set")))


def _combine_and_store(operation: _Operation, buffer: TxnBuffer, keys: Arguments) -> Reply:
    result = buffer.new_collection("set")
    result.trees[0].extend((member, b"") for member in _combine(operation, buffer, keys[1:]))
    return store_result(buffer, keys[0], result)


def _sintercard(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    count = parse_at_least(arguments[0], 1, NO_KEYS)
    if count >= len(arguments):
        raise CommandError("ERR Number of keys can't be greater than number of args")
    limit = parse_limit(Options(arguments[1 + count :]))
    return count_common(open_inputs(buffer, counted_keys(arguments), "set"), limit)


def parse_limit(options: Options) -> int:
    """Parse the options of SINTERCARD and ZINTERCARD."""
    limit = 0
    for option in options.names():
        if option != b"LIMIT":
            raise CommandError(SYNTAX)
        limit = parse_at_least(options.value(), 0, "ERR LIMIT can't be negative")
    return limit


def count_common(trees: list[Tree], limit: int) -> int:
    return sum(1 for _ in islice(common_keys(trees), limit or None))


_read = partial(KeyCommand, group="set")
_write = partial(_read, writes=True)

COMMANDS = (
    _write("sadd key member+", "Add members", _sadd),
    _write("srem key member+", "Remove members", _srem),
    _write("smove source destination member", "Move a member to another set", _smove),
    _write("spop key [count]", "Remove and return random members", _spop),
    _read("srandmember key [count]", "Get random members", _srandmember),
    _read("scard key", "Count the members", lambda buffer, arguments: len(_members(buffer, arguments[0]))),
    _read("sismember key member", "Check whether a member exists",
        lambda buffer, arguments: _smismember(buffer, arguments)[0]),
    _read("smismember key member+", "Check whether several members exist", _smismember),
    _read("smembers key", "Get all members", _smembers),
    _read("sscan key cursor [MATCH pattern] [COUNT count]", "Iterate over the members", _sscan),
    _read("sunion key+", "Get the union of sets", partial(_combine, _union)),
    _read("sinter key+", "Get the intersection of sets", partial(_combine, _intersection)),
    _read("sdiff key+", "Get the difference of sets", partial(_combine, difference)),
    _write("sunionstore destination key+", "Store the union of sets", partial(_combine_and_store, _union)),
    _write("sinterstore destination key+", "Store the intersection of sets",
        partial(_combine_and_store, _intersection)),
    _write("sdiffstore destination key+", "Store the difference of sets", partial(_combine_and_store, difference)),
    _read("sintercard numkeys key+ [LIMIT limit]", "Count the members of an intersection",
        _sintercard, find_keys=counted_keys),
)  # fmt: skip
