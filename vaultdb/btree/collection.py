"""The trees of one key, and the pages that a change to them must write and free.

The stored root is the header from links.py, followed by the msgpack array [kind, meta, [the top page of each tree]].
A small collection has no other pages.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter
from typing import NamedTuple

import msgpack

from vaultdb.btree.links import pack_page, unpack_page
from vaultdb.btree.pages import EMPTY, STEP_PAGES, Page, PageSource, encode_page, from_columns, parent_of, to_columns
from vaultdb.btree.tree import Tree

TREES = {"list": 1, "set": 1, "hash": 1, "zset": 2, "stream": 5}
"""The number of trees of each kind of collection. The length of the first tree is that of the collection."""
SIZE_BYTES, _UNSTORED_BYTES = attrgetter("root.size_bytes"), attrgetter("root.unstored_bytes")


class Changes(NamedTuple):
    root: bytes
    pages: list[tuple[bytes, bytes, Page]]
    """The pages to write: the name, the encoded page, and the result of decoding it."""
    freed: list[bytes]
    """The names of the pages to delete."""
    detached: list[bytes]
    """The names of inner pages that must be deleted with all the pages below them."""


class Collection:
    __slots__ = ("kind", "meta", "source", "trees")

    def __init__(self, kind: str, source: PageSource, meta: bytes, trees: list[Tree]) -> None:
        self.kind = kind
        """The type, as the Redis command TYPE names it."""
        self.source = source
        self.meta = meta
        """Further state, whose meaning depends on the kind."""
        self.trees = trees

    @classmethod
    def new(cls, kind: str, source: PageSource) -> Collection:
        return cls(kind, source, b"", [Tree(EMPTY, source) for _ in range(TREES[kind])])

    @classmethod
    def decode(cls, root: bytes, source: PageSource) -> Collection:
        children, body = unpack_page(root)
        kind, meta, tops = msgpack.unpackb(body)
        trees = []
        for columns in tops:
            top = from_columns(b"", columns, children) if columns else EMPTY
            del children[: len(top.counts)]
            trees.append(Tree(top, source))
        return cls(kind, source, meta, trees)

    def __len__(self) -> int:
        return self.trees[0].root.count

    def __bool__(self) -> bool:
        return True

    @property
    def size_bytes(self) -> int:
        return sum(map(SIZE_BYTES, self.trees))

    @property
    def unstored_bytes(self) -> int:
        """The size of the pages that have changed since the root was decoded."""
        return sum(map(_UNSTORED_BYTES, self.trees))

    @property
    def is_empty(self) -> bool:
        """Whether the key must be deleted. A stream exists even without entries."""
        return not self.trees[0].root.count and self.kind != "stream"

    def fork(self) -> Collection:
        """Return a version of this collection that can be changed without affecting it. Only one may be stored."""
        trees = [Tree(tree.root, self.source, tree.garbage) for tree in self.trees]
        return Collection(self.kind, self.source, self.meta, trees)

    def changes(self, new_name: Callable[[], bytes]) -> Changes:
        """Return what must be stored for all changes since the root was decoded. The collection is not affected."""
        changes = Changes(b"", [], [], [])
        tops, children = [], []
        for tree in self.trees:
            top, garbage = tree.root, tree.garbage
            if top.is_oversized:  # Every command reads the root, and unlike a page, it cannot be staged.
                top = parent_of([b""], [top])
            tops.append(to_columns(top) if top.count else None)
            if top.height:
                children += self._store_children(top, new_name, changes)
            while garbage:
                self.source.checkpoint()
                name, is_subtree, garbage = garbage
                (changes.detached if is_subtree else changes.freed).append(name)
        return Changes(pack_page(children, msgpack.packb([self.kind, self.meta, tops])), *changes[1:])

    def _store_children(self, parent: Page, new_name: Callable[[], bytes], changes: Changes) -> list[bytes]:
        """Add the changed pages below an inner page to `changes`, and return the names of all its children."""
        names = parent.values[:]
        for index, old in enumerate(names):
            if type(old) is Page:
                values = self._store_children(old, new_name, changes) if old.height else old.values
                name = names[index] = new_name()
                new = Page(name, old.height, old.keys, values, old.counts, old.sizes, old.count, old.size_bytes)
                changes.pages.append((name, encode_page(new), new))
                if old.name:
                    changes.freed.append(old.name)
                if not len(changes.pages) % STEP_PAGES:
                    self.source.checkpoint()
        return names
