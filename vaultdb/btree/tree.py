"""A counted B+tree: a sequence of keys and values that can be searched by key or by rank (position).

A tree is either sorted by unique keys, or it is a list, whose keys are all empty. A change copies the pages between the
root and its leaf, so a fork is never affected by changes to the original, nor the original by changes to the fork.
Any method may load pages, and raises whatever the source raises. A tree whose change failed must be discarded.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain, pairwise
from typing import Any

from vaultdb.btree import pages
from vaultdb.btree.pages import ELEMENT_OVERHEAD_BYTES, EMPTY, Page, PageSource, elements_bytes, inner, parent_of

_Path = list[tuple[Page, int]]
"""The inner pages from the root downwards, each with the index of the next page among its children."""
Search = tuple["Tree", bytes | None]
"""A tree, and the key of one of its leaves. None stands for the first leaf. In a list, any key finds the last one."""
_BATCH_ELEMENTS = 256
_PREFETCH_LEAF_BYTES_MAX = 16_384
"""A larger leaf is loaded only when it is needed, so that a batch of them cannot exhaust the memory."""


class Tree:
    __slots__ = ("garbage", "root", "source")

    def __init__(self, root: Page, source: PageSource, garbage: Any = None) -> None:
        self.root = root
        self.source = source
        self.garbage = garbage
        """The stored pages that are no longer used, as a linked list that forks can share: a name, whether the pages
        below it are meant too, and the rest of the list.
        """

    def __len__(self) -> int:
        return self.root.count

    # Reads.

    def get(self, key: bytes) -> bytes | None:
        page = self.root
        while page.height:
            page = self._child(page, bisect_right(page.keys, key, 1) - 1)
        index = bisect_left(page.keys, key)
        return page.values[index] if index < page.count and page.keys[index] == key else None

    def rank(self, key: bytes) -> int:
        """Return the number of keys that are less than `key`."""
        path, _, index = self._find_key(key)
        return index + sum([sum(page.counts[:child]) for page, child in path])

    def at(self, rank: int) -> tuple[bytes, bytes]:
        """Return the key and value of an element, which must exist."""
        _, page, index = self._find_rank(rank)
        return page.keys[index], page.values[index]

    def items(self, start: int = 0, stop: int | None = None, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and values in a range of ranks. Changes made during the iteration do not affect it."""
        for keys, values in self.chunks(start, self.root.count if stop is None else stop, reverse):
            yield from zip(keys, values, strict=True)

    def chunks(self, start: int, stop: int, reverse: bool = False) -> Iterator[tuple[list[bytes], list[bytes]]]:
        """Like `items`, but yield the keys and values of one leaf at a time."""
        return self._chunks(self.root, start, stop, -1 if reverse else 1) if start < stop else iter(())

    def _chunks(self, page: Page, start: int, stop: int, step: int) -> Iterator[tuple[list[bytes], list[bytes]]]:
        if not page.height:
            self.source.checkpoint()
            yield page.keys[start:stop][::step], page.values[start:stop][::step]
            return
        ranks = [0, *accumulate(page.counts)]
        indexes = range(bisect_right(ranks, start) - 1, min(bisect_left(ranks, stop), len(page.keys)))[::step]
        for group in (indexes[:1], indexes[1:]):  # many callers stop in the first leaf
            for index, child in zip(group, self._load([page.values[index] for index in group]), strict=True):
                yield from self._chunks(child, max(0, start - ranks[index]), stop - ranks[index], step)

    def size_between(self, start: int, stop: int) -> int:
        """Return the size in bytes of the elements in a range of ranks, without reading them all."""
        return self._size_before(stop) - self._size_before(start) if start < stop else 0

    def _size_before(self, rank: int) -> int:
        path, last, index = self._find_rank(rank)
        above = sum([sum(page.sizes[:child]) for page, child in path])
        return above + elements_bytes(last.keys[:index], last.values[:index])

    def leaf_bytes(self, keys: list[bytes], page: Page | None = None) -> int:
        """Return the size of the leaves in which these sorted keys belong, without reading a leaf."""
        page = page or self.root
        if not page.height:
            return page.size_bytes
        self.source.checkpoint()
        bounds = pairwise([0, *(bisect_left(keys, key) for key in page.keys[1:]), len(keys)])
        parts = {index: keys[start:stop] for index, (start, stop) in enumerate(bounds) if start < stop}
        if page.height == 1:
            return sum(page.sizes[index] for index in parts)
        return sum(map(self.leaf_bytes, parts.values(), self._load([page.values[index] for index in parts])))

    def prefetched(self, keys: Sequence[bytes]) -> Iterable[bytes]:
        """Yield the keys, after asking the source for their pages in batches. That saves a round trip for each key."""
        return self._prefetched(keys) if len(keys) > 1 else keys

    def _prefetched(self, keys: Sequence[bytes]) -> Iterator[bytes]:
        for start in range(0, len(keys), _BATCH_ELEMENTS):
            batch = keys[start : start + _BATCH_ELEMENTS]
            prefetch([(self, key) for key in batch])
            for key in batch:
                self.source.checkpoint()
                yield key

    def _load(self, children: list[Any]) -> list[Page]:
        """Return the pages for some children of inner pages."""
        origin = self.source.origin
        addresses = [origin + child for child in children if type(child) is not Page]
        loaded = iter(self.source.load(addresses) if addresses else [])
        return [child if type(child) is Page else next(loaded) for child in children]

    def _child(self, page: Page, index: int) -> Page:
        child = page.values[index]
        return child if type(child) is Page else self.source.page(self.source.origin + child)

    def _find_key(self, key: bytes) -> tuple[_Path, Page, int]:
        """Return the path to the leaf in which a key belongs, that leaf, and the key's index in it."""
        path, page = [], self.root
        while page.height:
            index = bisect_right(page.keys, key, 1) - 1
            path.append((page, index))
            page = self._child(page, index)
        return path, page, bisect_left(page.keys, key)

    def _find_rank(self, rank: int) -> tuple[_Path, Page, int]:
        """Like `_find_key`, for a rank. The tree's length stands for the position after the last element."""
        path, page = [], self.root
        while page.height:
            counts = page.counts
            if rank < counts[0]:
                index = 0
            elif rank >= page.count - counts[-1]:
                index, rank = len(counts) - 1, rank - page.count + counts[-1]
            else:
                ends = list(accumulate(counts))
                index = bisect_right(ends, rank)
                rank -= ends[index - 1]
            path.append((page, index))
            page = self._child(page, index)
        return path, page, rank

    # Changes.

    def put(self, key: bytes, value: bytes = b"") -> bytes | None:
        """Set a key in a sorted tree, and return its previous value."""
        path, page, index = self._find_key(key)
        old = page.values[index] if index < page.count and page.keys[index] == key else None
        if old != value:
            self._splice(path, page, index, index + (old is not None), (key,), (value,))
        return old

    def delete(self, key: bytes) -> bytes | None:
        """Remove a key from a sorted tree, and return its value."""
        path, page, index = self._find_key(key)
        old = page.values[index] if index < page.count and page.keys[index] == key else None
        if old is not None:
            self._splice(path, page, index, index + 1)
        return old

    def extend(self, items: Iterable[tuple[bytes, bytes]]) -> None:
        """Add keys and values to a sorted tree. The keys must be in order, and exceed all others."""
        rest = iter(items)
        for first in rest:
            path, page, index = self._find_rank(self.root.count)
            keys, values, size_bytes = [], [], page.size_bytes
            for key, value in chain((first,), rest):
                keys.append(key)
                values.append(value)
                size_bytes += len(key) + len(value) + ELEMENT_OVERHEAD_BYTES
                if size_bytes > pages.LEAF_BYTES_MAX:  # this element begins the next leaf
                    break
            self._splice(path, page, index, index, keys, values, cut=-1)
            self.source.checkpoint()

    def insert(self, rank: int, values: Sequence[bytes]) -> None:
        """Insert values into a list, before the element with this rank."""
        if len(values) > _BATCH_ELEMENTS:
            for start in range(0, len(values), _BATCH_ELEMENTS):
                self.insert(rank + start, values[start : start + _BATCH_ELEMENTS])
                self.source.checkpoint()
            return
        path, page, index = self._find_rank(rank)
        self._splice(path, page, index, index, [b""] * len(values), values)

    def assign(self, rank: int, value: bytes) -> None:
        """Replace the value of an element."""
        path, page, index = self._find_rank(rank)
        self._splice(path, page, index, index + 1, (page.keys[index],), (value,))

    def pop(self, rank: int) -> tuple[bytes, bytes]:
        """Remove an element, which must exist, and return its key and value."""
        path, page, index = self._find_rank(rank)
        self._splice(path, page, index, index + 1)
        return page.keys[index], page.values[index]

    def remove(self, start: int, stop: int) -> None:
        """Remove a range of ranks. Subtrees within the range are detached without being read."""
        remaining = min(stop, self.root.count) - start
        while remaining > 0:
            path, page, index = self._find_rank(start)
            while path and index == 0 and page.count <= remaining:
                page, index = path.pop()
            # Only the last step merges. An earlier one would pull in pages that are about to be detached.
            if page.height:
                end = index + bisect_right(list(accumulate(page.counts[index:])), remaining)
                remaining -= sum(page.counts[index:end])
                for child in page.values[index:end]:
                    self._detach(child, page.height - 1)
                self._replace(path, _with_children(page, index, end, [], []), merges=not remaining)
            else:
                end = min(page.count, index + remaining)
                remaining -= end - index
                self._splice(path, page, index, end, merges=not remaining)

    def _splice(
        self,
        path: _Path,
        page: Page,
        start: int,
        stop: int,
        keys: Sequence[bytes] = (),
        values: Sequence[bytes] = (),
        *,
        merges: bool = True,
        cut: int = 0,
    ) -> None:
        """Replace a range of the elements of the leaf at the end of `path`."""
        new_keys, new_values, size = page.keys[:], page.values[:], page.size_bytes
        if start < stop:
            size -= elements_bytes(new_keys[start:stop], new_values[start:stop])
        if keys:
            size += elements_bytes(keys, values)
        new_keys[start:stop], new_values[start:stop] = keys, values
        changed = Page(page.name, 0, new_keys, new_values, page.counts, page.sizes, len(new_keys), size, size)
        if size > pages.LEAF_BYTES_MAX and len(keys) == 1:  # a tree that grows at an end leaves full pages behind
            if start == page.count and all(index == len(parent.keys) - 1 for parent, index in path):
                cut = -1
            elif stop == 0 and not any(index for _, index in path):
                cut = 1
        self._replace(path, changed, merges=merges and size < page.size_bytes, cut=cut)

    def _replace(self, path: _Path, page: Page, *, merges: bool, cut: int = 0) -> None:
        """Put `page` at the end of `path`, and split, merge or drop pages on the way up to the root."""
        while path:
            parent, index = path[-1]
            if not page.count:
                self._free(page)
                page = _with_children(parent, index, index + 1, [], [])
            elif page.is_overfull:
                page = _with_children(parent, index, index + 1, *_split(parent.keys[index], page, cut))
            elif merges and page.is_sparse and (merged := self._merge(parent, index, page)):
                page = merged
            else:
                break
            path.pop()
        else:
            while page.is_overfull:
                page = parent_of(*_split(b"", page, cut))
        for parent, index in reversed(path):
            children, counts, sizes = parent.values[:], parent.counts[:], parent.sizes[:]
            count = parent.count + page.count - counts[index]
            size_bytes = parent.size_bytes + page.size_bytes - sizes[index]
            unstored = (parent.unstored_bytes or sum(map(len, parent.keys))) + page.unstored_bytes
            if type(old := children[index]) is Page:
                unstored -= old.unstored_bytes
            children[index], counts[index], sizes[index] = page, page.count, page.size_bytes
            page = Page(parent.name, parent.height, parent.keys, children, counts, sizes, count, size_bytes, unstored)
        while page.height and len(page.keys) == 1:
            page = self._child(page, 0)
            self._free(page)
            page = page.as_root()
        self.root = page if page.count else EMPTY
        self.source.check_change(page.unstored_bytes)

    def _merge(self, parent: Page, index: int, page: Page) -> Page | None:
        """Return the parent after merging its new child `page` with a neighbour, or None if neither has room."""
        for other in (index - 1, index + 1):
            if not 0 <= other < len(parent.keys):
                continue
            if page.height or page.size_bytes + parent.sizes[other] <= pages.LEAF_BYTES_MAX:
                neighbour = self._child(parent, other)
                first, left, right = (other, neighbour, page) if other < index else (index, page, neighbour)
                joined = left.joined(parent.keys[first + 1], right)
                if not joined.is_overfull:
                    self._free(right)
                    return _with_children(parent, first, first + 2, [parent.keys[first]], [joined])
        return None

    def _free(self, page: Page) -> None:
        if page.name:
            self.garbage = page.name, False, self.garbage

    def _detach(self, child: Any, height: int) -> None:
        if type(child) is not Page:
            self.garbage = child, height > 0, self.garbage
            return
        self._free(child)
        if height:
            self.source.checkpoint()
            for grandchild in child.values:
                self._detach(grandchild, height - 1)


def prefetch(searches: Sequence[Search]) -> None:
    """Load the pages on the way to some leaves, with one request for each level of all the trees together."""
    level = [(tree.source.origin, tree.root, key) for tree, key in searches if tree.root.height]
    while level:
        pages_at: dict[bytes, Any] = {}
        below: list[tuple[bytes, Any, bytes | None]] = []
        for origin, page, key in level:
            index = 0 if key is None else bisect_right(page.keys, key, 1) - 1
            child: Any = page.values[index]
            if type(child) is not Page and (page.height > 1 or page.sizes[index] <= _PREFETCH_LEAF_BYTES_MAX):
                child = origin + child
                pages_at[child] = None
            if page.height > 1:
                below.append((origin, child, key))
        if addresses := list(pages_at):
            pages_at = dict(zip(addresses, searches[0][0].source.load(addresses), strict=True))
        level = [(origin, pages_at.get(child, child), key) for origin, child, key in below]


def _with_children(page: Page, start: int, stop: int, keys: list[bytes], children: list[Page]) -> Page:
    """Return an inner page with a range of its children replaced."""
    return inner(
        page.name,
        page.height,
        page.keys[:start] + keys + page.keys[stop:],
        page.values[:start] + children + page.values[stop:],
        page.counts[:start] + [child.count for child in children] + page.counts[stop:],
        page.sizes[:start] + [child.size_bytes for child in children] + page.sizes[stop:],
    )


def _split(key: bytes, page: Page, cut: int = 0) -> tuple[list[bytes], list[Page]]:
    """Split a page until no part is overfull, first at index `cut` unless that is 0. Return the parts, and their keys
    for the parent, of which `key` is the first.
    """
    if not page.is_overfull:
        return [key], [page]
    width = len(page.keys)
    cut = cut % width or width // 2
    separator = page.keys[cut]
    if separator and not page.height:
        separator = separator[: _common_length(page.keys[cut - 1], separator) + 1]
    left_keys, left = _split(key, page.part(page.name, 0, cut))
    right_keys, right = _split(separator, page.part(b"", cut, width))
    return left_keys + right_keys, left + right


def _common_length(one: bytes, other: bytes) -> int:
    """Return the length of the common prefix. A loop over the bytes of large members would stall the process."""
    length = min(len(one), len(other))
    return length - ((int.from_bytes(one[:length]) ^ int.from_bytes(other[:length])).bit_length() + 7) // 8
