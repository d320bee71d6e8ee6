"""The nodes of a tree, and their stored format.

A stored page is never overwritten. It consists of the header from links.py and a msgpack array:

    leaf         [0, keys, values]
    inner page   [height, keys, counts, sizes]

A column of keys or values that are all empty, as in lists and sets, is stored as its length.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

import msgpack

from vaultdb.btree.links import pack_page, unpack_page

LEAF_BYTES_MAX = 2_048
"""The size of a leaf, unless it has only one element."""
CHILDREN_MAX = 32
SEPARATOR_BYTES_MAX = 8_192
"""The total size of an inner page's keys, unless it has too few children to be split."""
ELEMENT_OVERHEAD_BYTES = 4
STEP_PAGES = 16
"""How many pages are encoded, decoded or cached between two checkpoints."""
_NO_CHILDREN: list[int] = []


class Page:
    """A node of a tree. Neither it nor its lists are ever changed, so trees and caches can share it.

    It is not a dataclass, whose constructor would be interpreted even in the compiled build.
    """

    __slots__ = ("count", "counts", "height", "keys", "name", "size_bytes", "sizes", "unstored_bytes", "values")

    def __init__(
        self,
        name: bytes,
        height: int,
        keys: list[bytes],
        values: list[Any],
        counts: list[int],
        sizes: list[int],
        count: int,
        size_bytes: int,
        unstored_bytes: int = 0,
    ) -> None:
        self.name = name
        """The name under which this page or its previous version is stored, if it is not new or a root."""
        self.height = height
        """The distance to the leaves, which is 0 for a leaf."""
        self.keys = keys
        """In an inner page, keys[i] <= every key below child i < keys[i + 1]. Its first key is not used."""
        self.values = values
        """The values of a leaf, or the children of an inner page: a name, or a Page that is not stored yet."""
        self.counts = counts
        """The number of elements below each child."""
        self.sizes = sizes
        """The size in bytes of the elements below each child."""
        self.count = count
        self.size_bytes = size_bytes
        self.unstored_bytes = unstored_bytes
        """The size of the elements and separators in this page and below it that a commit would have to write."""

    @property
    def is_overfull(self) -> bool:
        width = len(self.keys)
        if self.height:
            return width > CHILDREN_MAX or (width > 3 and sum(map(len, self.keys)) > SEPARATOR_BYTES_MAX)
        return self.size_bytes > LEAF_BYTES_MAX and width > 1

    @property
    def is_sparse(self) -> bool:
        return 3 * len(self.keys) <= CHILDREN_MAX if self.height else 3 * self.size_bytes <= LEAF_BYTES_MAX

    @property
    def is_oversized(self) -> bool:
        """Whether a page that cannot be split is larger than usual, because of one element or a few separators."""
        return sum(map(len, self.keys)) > SEPARATOR_BYTES_MAX if self.height else self.size_bytes > LEAF_BYTES_MAX

    def as_root(self) -> Page:
        """Return this page without its name."""
        return Page(
            b"", self.height, self.keys, self.values, self.counts, self.sizes, self.count, self.size_bytes,
            self.unstored_bytes,
        )  # fmt: skip

    def part(self, name: bytes, start: int, stop: int) -> Page:
        """Return a page with a range of this page's elements or children."""
        if not self.height:
            return leaf(name, self.keys[start:stop], self.values[start:stop])
        keys = [b"", *self.keys[start + 1 : stop]]
        return inner(name, self.height, keys, self.values[start:stop], self.counts[start:stop], self.sizes[start:stop])

    def joined(self, separator: bytes, right: Page) -> Page:
        """Return a page with the contents of this page and its right neighbour."""
        values = self.values + right.values
        if not self.height:
            return leaf(self.name, self.keys + right.keys, values)
        keys = [*self.keys, separator, *right.keys[1:]]
        return inner(self.name, self.height, keys, values, self.counts + right.counts, self.sizes + right.sizes)


class PageSource(Protocol):
    """Provides the pages of one collection. Its methods may suspend the caller, or raise any exception."""

    origin: bytes
    """The prefix that turns the name of a page into its address."""

    def load(self, addresses: list[bytes], /) -> list[Page]:
        """Return the pages at these addresses, in order. They may belong to any collection of the transaction."""

    def page(self, address: bytes, /) -> Page:
        """Like `load`, but cheaper for one page."""

    def checkpoint(self) -> None:
        """Let other work run if the caller's time slice has ended."""

    def check_change(self, unstored_bytes: int, /) -> None:
        """Raise an exception if changed pages of this size cannot be committed."""


def elements_bytes(keys: Sequence[bytes], values: Sequence[bytes]) -> int:
    return sum(map(len, keys)) + sum(map(len, values)) + ELEMENT_OVERHEAD_BYTES * len(keys)


def leaf(name: bytes, keys: list[bytes], values: list[bytes]) -> Page:
    size_bytes = elements_bytes(keys, values)
    return Page(name, 0, keys, values, _NO_CHILDREN, _NO_CHILDREN, len(keys), size_bytes, size_bytes)


def inner(
    name: bytes, height: int, keys: list[bytes], children: list[Any], counts: list[int], sizes: list[int]
) -> Page:
    unstored_bytes = sum(map(len, keys)) + sum([child.unstored_bytes for child in children if type(child) is Page])
    return Page(name, height, keys, children, counts, sizes, sum(counts), sum(sizes), unstored_bytes)


def parent_of(keys: list[bytes], children: list[Page]) -> Page:
    counts, sizes = [child.count for child in children], [child.size_bytes for child in children]
    return inner(b"", children[0].height + 1, keys, children, counts, sizes)


EMPTY = leaf(b"", [], [])


def to_columns(page: Page) -> list[Any]:
    """Return the array that encodes a page, apart from its children."""
    keys = page.keys if any(page.keys) else len(page.keys)
    if page.height:
        return [page.height, keys, page.counts, page.sizes]
    return [0, keys, page.values if any(page.values) else page.count]


def from_columns(name: bytes, columns: list[Any], children: list[bytes]) -> Page:
    """Return the page for an array. An inner page takes its children from the beginning of `children`."""
    height, keys, values = columns[:3]
    if type(keys) is int:
        keys = [b""] * keys
    if height:
        counts, sizes = columns[2:]
        return Page(name, height, keys, children[: len(keys)], counts, sizes, sum(counts), sum(sizes))
    if type(values) is int:
        values = [b""] * values
    return Page(name, 0, keys, values, _NO_CHILDREN, _NO_CHILDREN, len(keys), elements_bytes(keys, values))


def encode_page(page: Page) -> bytes:
    """Encode a page whose children are all stored."""
    return pack_page(page.values if page.height else [], msgpack.packb(to_columns(page)))


def decode_page(name: bytes, data: bytes) -> Page:
    children, body = unpack_page(data)
    return from_columns(name, msgpack.unpackb(body), children)
