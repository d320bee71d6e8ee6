"""Opens and stores the collections of a transaction, and bounds what one command may read or change.

A handler works on a private fork of a collection and stores it last, so a command that fails changes nothing. All
functions raise CommandError, which is a LimitExceeded if Redis would have executed the command.

Other requests run, and an execution can be ended, only at a checkpoint. A tree reaches one for each leaf that it reads
in a range or builds. Any other loop whose length a client controls must use `paced` or `paced_arguments`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence, Sized
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import Any, TypeVar

from vaultdb import limits
from vaultdb.api.resp.replies import REPLY_TOO_LARGE, WRONG_TYPE, CommandError, LimitExceeded, ReplyLimit, reply_bytes
from vaultdb.api.resp.txn.buffer import BufferedValue, TxnBuffer
from vaultdb.btree.collection import SIZE_BYTES, Collection
from vaultdb.btree.pages import LEAF_BYTES_MAX, PageSource
from vaultdb.btree.tree import Tree

_T = TypeVar("_T")
_FEW_ELEMENTS = 4
"""Up to this many keys are put one by one, without checking whether they can be appended a leaf at a time."""
_BATCH_ELEMENTS = 256
_SORT_RUN_ELEMENTS = 4_096
_REPLY_ELEMENT_BYTES_MIN = reply_bytes(b"")
_LENGTH = attrgetter("root.count")
ELEMENT_TOO_LARGE = (
    f"ERR the element exceeds the size limit of {limits.VALUE_BYTES_MAX} bytes; split it into several elements"
)
_TOO_MUCH_WORK = (
    f"ERR the command would process more than {limits.COLLECTION_WORK_ELEMENTS_MAX} elements or"
    f" {limits.COLLECTION_CHANGE_BYTES_MAX} bytes at once; split it into smaller commands"
)


def open_collection(buffer: TxnBuffer, key: bytes, *kinds: str) -> Collection:
    """Return the key's collection, which must be of one of these kinds, or an empty one if the key is missing."""
    found = buffer.collection(key)
    if found is not None and found.kind in kinds:
        return found
    if buffer.peek(key) is None or key in buffer.skipped_keys:
        return buffer.new_collection(kinds[0])
    raise CommandError(WRONG_TYPE)


def open_inputs(buffer: TxnBuffer, keys: Sequence[bytes], *kinds: str) -> list[Tree]:
    """Return the first tree of each key's collection. A key that is repeated gets the same object each time."""
    distinct = paced_arguments(buffer, [*dict.fromkeys(keys)])
    trees = {key: open_collection(buffer, key, *kinds).trees[0] for key in distinct}
    return [*map(trees.__getitem__, keys)]


def store_result(buffer: TxnBuffer, key: bytes, result: Collection) -> int:
    """Replace a key of any type, and its ttl, with a new collection. Return its length."""
    if result.is_empty:
        buffer.delete(key)
    else:
        buffer.put_collection(key, result, BufferedValue(b""))
    return len(result)


def check_elements(elements: Iterable[bytes]) -> None:
    if max(map(len, elements)) > limits.VALUE_BYTES_MAX:
        raise LimitExceeded(ELEMENT_TOO_LARGE)


def check_work(count: int, size_bytes: int = 0) -> None:
    """Refuse a command that would hold too many elements in memory."""
    if count > limits.COLLECTION_WORK_ELEMENTS_MAX or size_bytes > limits.COLLECTION_CHANGE_BYTES_MAX:
        raise LimitExceeded(_TOO_MUCH_WORK)


def keys_to_change(tree: Tree, keys: Sequence[bytes]) -> Iterable[bytes]:
    """Yield keys that the caller puts or deletes, unless they are scattered over too many pages."""
    if len(keys) * LEAF_BYTES_MAX > limits.COLLECTION_CHANGE_BYTES_MAX < tree.root.size_bytes:
        check_work(len(keys), tree.leaf_bytes(list(in_order(tree.source, keys))))
    return tree.prefetched(keys)


def put_items(tree: Tree, items: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """Set keys, and return the previous values of those that existed."""
    if len(items) == 1:
        ((key, value),) = items.items()
        return {} if (old := tree.put(key, value)) is None else {key: old}
    if len(items) > _FEW_ELEMENTS and tree.rank(min(items)) == len(tree):
        tree.extend(in_order(tree.source, items.items()))
        return {}
    return {key: old for key in keys_to_change(tree, list(items)) if (old := tree.put(key, items[key])) is not None}


def delete_keys(tree: Tree, keys: Sequence[bytes]) -> int:
    """Delete keys, and return how many of them existed."""
    if len(keys) == 1:
        return int(tree.delete(keys[0]) is not None)
    return sum([tree.delete(key) is not None for key in keys_to_change(tree, keys)])


def rank_range(first: int, last: int, length: int) -> tuple[int, int]:
    """Convert inclusive indexes, which count from the end if negative, to 0 <= start <= stop <= length."""
    start = max(0, first + length) if first < 0 else min(first, length)
    return start, max(start, min(length, last + 1 + (length if last < 0 else 0)))


def end_range(length: int, count: int, at_end: bool) -> tuple[int, int]:
    """Return the ranks of the first or last `count` elements."""
    return (max(0, length - count), length) if at_end else (0, min(count, length))


def check_reply(tree: Tree, start: int, stop: int) -> None:
    """Refuse a range that is too large for a reply, without reading it."""
    most = limits.REDIS_ANSWER_BYTES_MAX
    if (stop - start) * _REPLY_ELEMENT_BYTES_MIN > most or tree.root.size_bytes > most < tree.size_between(start, stop):
        raise LimitExceeded(REPLY_TOO_LARGE)


def read_items(tree: Tree, start: int, stop: int, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values in a range of ranks, for a reply."""
    check_reply(tree, start, stop)
    return tree.items(start, stop, reverse)


def read_values(tree: Tree, start: int, stop: int, reverse: bool = False) -> list[bytes]:
    check_reply(tree, start, stop)
    found = []
    for _, values in tree.chunks(start, stop, reverse):
        found += values
    return found


def random_ranks(buffer: TxnBuffer, length: int, count: int) -> Iterator[int]:
    """Yield up to `count` different ranks, or exactly -count that may repeat."""
    check_work(min(count, length) if count >= 0 or not length else -count)
    moved: dict[int, int] = {}  # a Fisher-Yates shuffle that stores only the positions that it has touched
    for index in range(min(count, length)):
        other = buffer.random.randrange(index, length)
        yield moved.get(other, other)
        moved[other] = moved.get(index, index)
    for _ in range(-count if length else 0):
        yield buffer.random.randrange(length)


def random_items(buffer: TxnBuffer, tree: Tree, count: int, with_values: bool = False) -> Iterator[list[bytes]]:
    """Yield random keys for a reply, each in a list with its value if that is wanted. `count` is as for
    `random_ranks`.
    """
    ranks, limit = random_ranks(buffer, len(tree), count), ReplyLimit()
    items = tree.items() if count >= len(tree) else map(tree.at, ranks)
    return (limit.check([key, value] if with_values else [key]) for key, value in paced(tree.source, items))


def paced(source: PageSource, items: Iterable[_T]) -> Iterator[_T]:
    """Yield the items, and let other requests run now and then."""
    rest = iter(items)
    return rest if isinstance(items, Sized) and len(items) <= _BATCH_ELEMENTS else _paced(source, rest)


def paced_arguments(buffer: TxnBuffer, words: Sequence[_T]) -> Iterable[_T]:
    """Like `paced`, for a handler that has not opened a collection yet."""
    return words if len(words) <= _BATCH_ELEMENTS else _paced(buffer.new_collection("list").source, iter(words))


def _paced(source: PageSource, rest: Iterator[_T]) -> Iterator[_T]:
    for first in rest:
        yield first
        yield from islice(rest, _BATCH_ELEMENTS - 1)
        source.checkpoint()


def in_order(source: PageSource, items: Iterable[Any]) -> Iterator[Any]:
    """Like `sorted`, but let other requests run meanwhile."""
    rest, runs = paced(source, items), []
    while run := sorted(islice(rest, _SORT_RUN_ELEMENTS)):
        runs.append(run)
    return paced(source, runs[0] if len(runs) == 1 else merge(*runs))


def by_length(trees: Iterable[Tree]) -> list[Tree]:
    """Return the different trees, beginning with the shortest."""
    return sorted(dict.fromkeys(trees), key=_LENGTH)


def common_keys(trees: Iterable[Tree]) -> Iterator[bytes]:
    """Yield in order the keys that are in all trees."""
    first, *others = by_length(trees)
    for chunk, _ in first.chunks(0, len(first)):
        keys = chunk
        for other in paced(first.source, others):
            if not (keys := [key for key in other.prefetched(keys) if other.get(key) is not None]):
                break
        yield from keys


def difference(trees: Sequence[Tree]) -> dict[bytes, bytes]:
    """Return in order the items of the first tree whose keys are in no other. No tree costs more than its length."""
    first, *others = trees
    if first in others:
        return {}
    check_inputs([first])
    items = dict(first.items())
    for other in paced(first.source, dict.fromkeys(others)):
        if other.root.count < len(items) and other.root.size_bytes <= first.root.size_bytes:
            for key, _ in other.items():
                items.pop(key, None)
        else:
            items = {key: items[key] for key in other.prefetched([*items]) if other.get(key) is None}
    return items


def check_inputs(trees: Sequence[Tree]) -> None:
    """Refuse to compute a result that may hold all elements of these trees, if they are too many."""
    check_work(sum(map(_LENGTH, trees)), sum(map(SIZE_BYTES, trees)))
