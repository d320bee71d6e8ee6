"""Commands for lists."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import islice

from vaultdb.api.resp.arguments import (
    Arguments,
    Options,
    counted_keys,
    parse_at_least,
    parse_choice,
    parse_integer,
    parse_multi_pop,
    parse_signed_count,
    parse_timeout_ms,
)
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.datatypes.access import (
    check_elements,
    check_work,
    end_range,
    open_collection,
    paced,
    paced_arguments,
    rank_range,
    read_values,
)
from vaultdb.api.resp.replies import (
    NO_SUCH_KEY,
    NULL_ARRAY,
    OK,
    SYNTAX,
    Blocked,
    CommandError,
    Reply,
    ReplyLimit,
    wrong_arity,
)
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.btree.collection import Collection
from vaultdb.btree.pages import LEAF_BYTES_MAX
from vaultdb.btree.tree import Tree

_ENDS = b"LEFT", b"RIGHT"
_RANK_ZERO = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from"
    " the end of the list"
)


def _open(buffer: TxnBuffer, key: bytes) -> tuple[Collection, Tree]:
    found = open_collection(buffer, key, "list")
    return found, found.trees[0]


def _push(buffer: TxnBuffer, arguments: Arguments, *, at_end: bool, creates: bool = True) -> Reply:
    key, *values = arguments
    found, tree = _open(buffer, key)
    if not (length := tree.root.count) and not creates:
        return 0
    check_elements(values)
    tree.insert(length if at_end else 0, values if at_end else values[::-1])
    buffer.put_collection(key, found)
    return length + len(values)


def _take(buffer: TxnBuffer, key: bytes, at_end: bool, count: int = 1) -> list[bytes] | None:
    """Remove and return elements from one end of a list. Return None if the key is missing."""
    found, tree = _open(buffer, key)
    if not tree:
        return None
    start, stop = end_range(len(tree), count, at_end)
    if count == 1:
        values = [tree.pop(start)[1]]
    else:
        values = read_values(tree, start, stop, at_end)
        tree.remove(start, stop)
    if values:
        buffer.put_collection(key, found)
    return values


def _pop(buffer: TxnBuffer, arguments: Arguments, *, at_end: bool) -> Reply:
    if len(arguments) > 2:
        raise wrong_arity("rpop" if at_end else "lpop")
    if len(arguments) == 1:
        values = _take(buffer, arguments[0], at_end)
        return values and values[0]
    values = _take(buffer, arguments[0], at_end, parse_at_least(arguments[1], 0))
    return NULL_ARRAY if values is None else values


def _blocking_pop(buffer: TxnBuffer, arguments: Arguments, *, at_end: bool) -> Reply:
    keys, timeout_ms = arguments[:-1], parse_timeout_ms(arguments[-1], buffer.wall_ms)
    taken = _take_from_first(buffer, keys, at_end, 1)
    return [taken[0], *taken[1]] if taken else Blocked(keys, timeout_ms)


def _take_from_first(buffer: TxnBuffer, keys: list[bytes], at_end: bool, count: int) -> Reply:
    for key in paced_arguments(buffer, keys):
        if values := _take(buffer, key, at_end, count):
            return [key, values]
    return None


def _lmpop(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    return _take_from_first(buffer, *parse_multi_pop(arguments, *_ENDS)) or NULL_ARRAY


def _blmpop(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    keys, at_end, count = parse_multi_pop(arguments[1:], *_ENDS)
    timeout_ms = parse_timeout_ms(arguments[0], buffer.wall_ms)
    return _take_from_first(buffer, keys, at_end, count) or Blocked(keys, timeout_ms, elements=count)


def _lmove(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    """LMOVE, or BLMOVE if there is a timeout."""
    source_key, target_key, from_word, to_word, *timeout = arguments
    from_end, to_end = parse_choice(from_word, *_ENDS), parse_choice(to_word, *_ENDS)
    if_empty = Blocked([source_key], parse_timeout_ms(timeout[0], buffer.wall_ms), None) if timeout else None
    source, source_tree = _open(buffer, source_key)
    if not source_tree:
        return if_empty
    target, target_tree = (source, source_tree) if target_key == source_key else _open(buffer, target_key)
    _, value = source_tree.pop(len(source) - 1 if from_end else 0)
    target_tree.insert(len(target) if to_end else 0, [value])
    buffer.put_collection(target_key, target)
    buffer.put_collection(source_key, source)
    return value


def _rpoplpush(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    return _lmove(buffer, [*arguments[:2], b"RIGHT", b"LEFT", *arguments[2:]])


def _rank(tree: Tree, text: bytes) -> int | None:
    index, length = parse_integer(text), len(tree)
    return index % length if -length <= index < length else None


def _lindex(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    _, tree = _open(buffer, arguments[0])
    rank = _rank(tree, arguments[1]) if tree else None
    return None if rank is None else tree.at(rank)[1]


def _lset(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, index, value = arguments
    found, tree = _open(buffer, key)
    if not tree:
        raise CommandError(NO_SUCH_KEY)
    if (rank := _rank(tree, index)) is None:
        raise CommandError("ERR index out of range")
    check_elements([value])
    tree.assign(rank, value)
    buffer.put_collection(key, found)
    return OK


def _lrange(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    first, last = map(parse_integer, arguments[1:])
    _, tree = _open(buffer, arguments[0])
    return read_values(tree, *rank_range(first, last, len(tree)))


def _ltrim(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    first, last = map(parse_integer, arguments[1:])
    found, tree = _open(buffer, arguments[0])
    start, stop = rank_range(first, last, len(tree))
    if stop - start < len(tree):
        tree.remove(stop, len(tree))
        tree.remove(0, start)
        buffer.put_collection(arguments[0], found)
    return OK


def _ranks_of(tree: Tree, value: bytes, from_end: bool = False, compared_max: int = 0) -> Iterator[int]:
    """Yield the ranks of the elements that equal `value`."""
    length, passed = len(tree), 0
    for _, values in tree.chunks(*end_range(length, compared_max or length, from_end), from_end):
        if value in values:
            offsets = (offset for offset, other in enumerate(values, passed) if other == value)
            yield from (length - 1 - offset if from_end else offset for offset in offsets)
        passed += len(values)


def _linsert(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, side, pivot, value = arguments
    is_after = parse_choice(side, b"BEFORE", b"AFTER")
    found, tree = _open(buffer, key)
    if (rank := next(_ranks_of(tree, pivot), None)) is None:
        return -1 if tree else 0
    check_elements([value])
    tree.insert(rank + is_after, [value])
    buffer.put_collection(key, found)
    return len(tree)


def _lrem(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, count, value = arguments[0], parse_integer(arguments[1]), arguments[2]
    found, tree = _open(buffer, key)
    length = len(tree)
    runs: list[list[int]] = []
    for rank in islice(_ranks_of(tree, value, count < 0), min(abs(count), length) or None):
        if runs and abs(runs[-1][1] - rank) == 1:
            runs[-1][1] = rank
        else:
            runs.append([rank, rank])
            check_work(len(runs), min(len(runs) * LEAF_BYTES_MAX, tree.root.size_bytes))
    for run in paced(tree.source, runs if count < 0 else reversed(runs)):
        tree.remove(min(run), max(run) + 1)
    if runs:
        buffer.put_collection(key, found)
    return length - len(tree)


def _lpos(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    nth, count, compared_max, options = 1, None, 0, Options(arguments[2:])
    for option in options.names():
        if option == b"RANK":
            if not (nth := parse_signed_count(options.value())):
                raise CommandError(_RANK_ZERO)
        elif option == b"COUNT":
            count = parse_at_least(options.value(), 0, "ERR COUNT can't be negative")
        elif option == b"MAXLEN":
            compared_max = parse_at_least(options.value(), 0, "ERR MAXLEN can't be negative")
        else:
            raise CommandError(SYNTAX)
    _, tree = _open(buffer, arguments[0])
    ranks = islice(_ranks_of(tree, arguments[1], nth < 0, compared_max), abs(nth) - 1, None)
    return next(ranks, None) if count is None else list(map(ReplyLimit().check, islice(ranks, count or None)))


_read = partial(KeyCommand, group="list")
_write = partial(_read, writes=True)
_popping = partial(_write, pops=True)
_block = partial(_popping, blocks=True)
_END = "(LEFT | RIGHT)"

COMMANDS = (
    _write("lpush key element+", "Prepend elements", partial(_push, at_end=False)),
    _write("rpush key element+", "Append elements", partial(_push, at_end=True)),
    _write("lpushx key element+", "Prepend elements if the list exists", partial(_push, at_end=False, creates=False)),
    _write("rpushx key element+", "Append elements if the list exists", partial(_push, at_end=True, creates=False)),
    _popping("lpop key [count]", "Pop the first elements", partial(_pop, at_end=False)),
    _popping("rpop key [count]", "Pop the last elements", partial(_pop, at_end=True)),
    _block("blpop key+ timeout", "Pop the first element, or wait for one", partial(_blocking_pop, at_end=False)),
    _block("brpop key+ timeout", "Pop the last element, or wait for one", partial(_blocking_pop, at_end=True)),
    _popping(f"lmpop numkeys key+ {_END} [COUNT count]", "Pop from the first list that exists",
        _lmpop, find_keys=counted_keys),
    _block(f"blmpop timeout numkeys key+ {_END} [COUNT count]", "Pop from the first list that exists, or wait for one",
        _blmpop, find_keys=lambda arguments: counted_keys(arguments[1:])),
    _popping(f"lmove source destination {_END} {_END}", "Move an element to another list", _lmove, moves=True),
    _block(f"blmove source destination {_END} {_END} timeout", "Move an element, or wait for one", _lmove, moves=True),
    _popping("rpoplpush source destination", "Move the last element to the front of another list",
        _rpoplpush, moves=True),
    _block("brpoplpush source destination timeout", "Move the last element, or wait for one",
        _rpoplpush, moves=True),
    _read("llen key", "Count the elements", lambda buffer, arguments: len(_open(buffer, arguments[0])[1])),
    _read("lindex key index", "Get an element by its index", _lindex),
    _read("lrange key start stop", "Get a range of elements", _lrange),
    _read("lpos key element [RANK rank] [COUNT count] [MAXLEN len]", "Find the indexes of an element", _lpos),
    _write("lset key index element", "Replace an element", _lset),
    _write("linsert key (BEFORE | AFTER) pivot element", "Insert an element next to another", _linsert),
    _write("lrem key count element", "Remove occurrences of an element", _lrem),
    _write("ltrim key start stop", "Keep only a range of elements", _ltrim),
)  # fmt: skip
