"""Opens and stores the collections of a transaction, and bounds what one command may read or change.

A handler works on a private fork of a collection and stores it last, so a command that fails changes nothing. All
functions raise CommandError.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Any, TypeVar

from vaultdb import limits
from vaultdb.api.resp.replies import REPLY_TOO_LARGE, WRONG_TYPE, CommandError, ReplyLimit
from vaultdb.api.resp.txn.buffer import BufferedValue, TxnBuffer
from vaultdb.btree.collection import Collection
from vaultdb.btree.pages import LEAF_BYTES_MAX, PageSource
from vaultdb.btree.tree import Tree

_T = TypeVar("_T")
_FEW_ELEMENTS = 4
"""Up to this many keys are put one by one, without checking whether they can be appended a leaf at a time."""
_BATCH_ELEMENTS = 256
_SORT_RUN_ELEMENTS = 4_096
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


def store_result(buffer: TxnBuffer, key: bytes, result: Collection) -> int:
    """Replace a key of any type, and its ttl, with a new collection. Return its length."""
    if result.is_empty:
        buffer.delete(key)
    else:
        buffer.put_collection(key, result, BufferedValue(b""))
    return len(result)


def check_elements(elements: Iterable[bytes]) -> None:
    if max(map(len, elements)) > limits.VALUE_BYTES_MAX:
        raise CommandError(f"ERR the element exceeds the size limit of {limits.VALUE_BYTES_MAX} bytes")


def check_work(count: int, size_bytes: int = 0) -> None:
    """Refuse a command that would hold too many elements in memory."""
    if count > limits.COLLECTION_WORK_ELEMENTS_MAX or size_bytes > limits.COLLECTION_CHANGE_BYTES_MAX:
        raise CommandError(_TOO_MUCH_WORK)


def keys_to_change(tree: Tree, keys: Sequence[bytes]) -> Iterable[bytes]:
    """Yield keys that the caller puts or deletes, unless they are scattered over too many pages."""
    if len(keys) * LEAF_BYTES_MAX > limits.COLLECTION_CHANGE_BYTES_MAX < tree.root.size_bytes:
        check_work(len(keys), tree.leaf_bytes(list(in_order(tree.source, keys))))
    return tree.prefetched(keys)


def put_items(tree: Tree, items: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """Set keys, and return the previous values of those that existed."""
    if len(items) > _FEW_ELEMENTS and tree.rank(min(items)) == len(tree):
        tree.extend(in_order(tree.source, items.items()))
        return {}
    return {key: old for key in keys_to_change(tree, list(items)) if (old := tree.put(key, items[key])) is not None}


def delete_keys(tree: Tree, keys: Sequence[bytes]) -> int:
    """Delete keys, and return how many of them existed."""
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
    if tree.root.size_bytes > limits.REDIS_ANSWER_BYTES_MAX < tree.size_between(start, stop):
        raise CommandError(REPLY_TOO_LARGE)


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


def random_items(buffer: TxnBuffer, tree: Tree, count: int) -> Iterator[Sequence[bytes]]:
    """Yield random keys with their values, for a reply. `count` is as for `random_ranks`."""
    if count >= len(tree):
        return read_items(tree, 0, len(tree))
    limit, ranks = ReplyLimit(), random_ranks(buffer, len(tree), count)
    return (limit.check(list(tree.at(rank))) for rank in paced(tree.source, ranks))


def paced(source: PageSource, items: Iterable[_T]) -> Iterator[_T]:
    """Yield the items, and let other requests run now and then."""
    rest = iter(items)
    while batch := list(islice(rest, _BATCH_ELEMENTS)):
        yield from batch
        source.checkpoint()


def in_order(source: PageSource, items: Iterable[Any]) -> Iterator[Any]:
    """Like `sorted`, but let other requests run meanwhile."""
    rest, runs = paced(source, items), []
    while run := sorted(islice(rest, _SORT_RUN_ELEMENTS)):
        runs.append(run)
    return paced(source, merge(*runs))


def common_keys(trees: Sequence[Tree], *, in_others: bool = True) -> Iterator[bytes]:
    """Yield in order the keys of the first tree that are in all other trees, or else those that are in none of them."""
    first, *others = trees
    for chunk, _ in first.chunks(0, len(first)):
        keys = chunk
        for other in others:
            keys = [key for key in other.prefetched(keys) if (other.get(key) is not None) is in_others]
        yield from keys


def check_inputs(trees: Sequence[Tree]) -> None:
    """Refuse to compute a result that may hold all elements of these trees, if they are too many."""
    check_work(sum(map(len, trees)), sum(tree.root.size_bytes for tree in trees))
