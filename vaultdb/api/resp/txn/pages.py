"""Gives the collections of a transaction their pages, and turns their changes into operations. This module does no
I/O. kv/encoding/pages.py describes the stored form.
"""

from __future__ import annotations

import os
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from itertools import count, takewhile
from typing import NoReturn, cast

from vaultdb import limits
from vaultdb.api.resp.replies import LimitExceeded
from vaultdb.btree.collection import Collection
from vaultdb.btree.links import NAME_BYTES, unpack_page
from vaultdb.btree.pages import STEP_PAGES, Page, decode_page, encode_page
from vaultdb.btree.tree import Tree
from vaultdb.kv import commands
from vaultdb.kv.encoding.pages import ID_BYTES, STAMP_BYTES

CHANGE_TOO_LARGE = (
    f"ERR the change would rewrite more than the limit of {limits.COLLECTION_CHANGE_BYTES_MAX} bytes of collections;"
    " change fewer elements at a time"
)
_SHORT_STEPS = 24
"""Work of up to this many checkpoints is a small request, which is never interrupted."""
_DECODED_PAGE_BYTES, _DECODED_ELEMENT_BYTES = 500, 100
"""Estimates of the memory that Python objects add to a page, and to each of its elements."""


class TransactionNeeded(Exception):
    """A read needs a page that is not cached, or takes long. It must run as a transaction, which can be suspended."""


class PageCache:
    """The most recently used pages, decoded, by their address."""

    shared: Callable[[list[bytes]], Sequence[bytes | None]] = staticmethod(lambda _: [None])
    """Looks up stored pages in the node's larger cache in shared memory, if this process can read that."""

    def __init__(self) -> None:
        self._pages: OrderedDict[bytes, tuple[Page, int]] = OrderedDict()
        self.size_bytes = 0

    def get(self, address: bytes) -> Page | None:
        if (cached := self._pages.get(address)) is None:
            return None
        self._pages.move_to_end(address)
        return cached[0]

    def add(self, address: bytes, page: Page, stored_bytes: int) -> None:
        if address in self._pages:
            self.discard(address)
        size_bytes = stored_bytes + _DECODED_PAGE_BYTES + _DECODED_ELEMENT_BYTES * len(page.keys)
        self._pages[address] = page, size_bytes
        self.size_bytes += size_bytes
        while self.size_bytes > limits.PAGE_CACHE_BYTES_MAX:
            self.size_bytes -= self._pages.popitem(last=False)[1][1]

    def discard(self, address: bytes) -> None:
        if (cached := self._pages.pop(address, None)) is not None:
            self.size_bytes -= cached[1]


CACHE = PageCache()
"""The cache of this process. All clients can share it, because an address is found only through its key's root."""


def _cannot_wait() -> NoReturn:
    raise TransactionNeeded


def _fetch_shared(addresses: list[bytes]) -> Sequence[bytes]:
    if None in (found := CACHE.shared(addresses)):
        raise TransactionNeeded
    return cast("Sequence[bytes]", found)


class PageLoader:
    """Loads pages for one execution of a transaction."""

    __slots__ = ("_fetch", "_pause", "_steps", "unstored")

    def __init__(
        self, fetch: Callable[[list[bytes]], Sequence[bytes]] = _fetch_shared, pause: Callable[[], None] = _cannot_wait
    ) -> None:
        """`fetch` returns the stored pages at some addresses, or at least the first one. `pause` lets other work run if
        the time slice is over. By default, the loader raises TransactionNeeded instead of waiting.
        """
        self._fetch, self._pause, self._steps = fetch, pause, 0
        self.unstored: dict[bytes, bytes] = {}
        """The encoded pages of the transaction's earlier steps, by their addresses."""

    def checkpoint(self) -> None:
        self._steps += 1
        if self._steps > _SHORT_STEPS:
            self._pause()

    def page(self, address: bytes) -> Page:
        self._steps += 1
        return CACHE.get(address) or self._load_missing([address])[0]

    def load(self, addresses: list[bytes]) -> list[Page]:
        self._steps += len(addresses) - 1
        self.checkpoint()
        cached = [*map(CACHE.get, addresses)]
        missing = [address for address, page in zip(addresses, cached, strict=True) if page is None]
        loaded = iter(self._load_missing(missing))
        return [page or next(loaded) for page in cached]

    def _load_missing(self, addresses: list[bytes]) -> list[Page]:
        pages: list[Page] = []
        while part := addresses[len(pages) : len(pages) + limits.STEP_ROWS]:
            for address, stored in zip(part, self._encoded(part), strict=False):
                if not len(pages) % STEP_PAGES:
                    self.checkpoint()
                pages.append(page := decode_page(address[ID_BYTES:], stored))
                CACHE.add(address, page, len(stored))
        return pages

    def _encoded(self, addresses: list[bytes]) -> Sequence[bytes]:
        if addresses[0] in self.unstored:
            return [self.unstored[addresses[0]]]
        return self._fetch([*takewhile(lambda address: address not in self.unstored, addresses)])


def check_change(size_bytes: int) -> None:
    """Raise LimitExceeded if changed pages of this size are too many for one commit."""
    if size_bytes > limits.COLLECTION_CHANGE_BYTES_MAX:
        raise LimitExceeded(CHANGE_TOO_LARGE)


class _Source:
    """The PageSource of one collection. Until a copy is stored, it reads the pages of its `origin`."""

    __slots__ = ("checkpoint", "id", "load", "loader", "origin", "page")
    check_change = staticmethod(check_change)

    def __init__(self, loader: PageLoader, stored_id: bytes = b"", origin: bytes = b"") -> None:
        self.loader, self.checkpoint, self.load, self.page = loader, loader.checkpoint, loader.load, loader.page
        self.id = stored_id or os.urandom(ID_BYTES)
        self.origin = origin or self.id


def new_collection(kind: str, loader: PageLoader) -> Collection:
    return Collection.new(kind, _Source(loader))


def open_collection(root: bytes, loader: PageLoader) -> Collection:
    return Collection.decode(root[ID_BYTES:], _Source(loader, root[:ID_BYTES]))


def changed_bytes(collection: Collection) -> int:
    """Return the size of the pages that a commit of the collection would write, without encoding them."""
    source = cast(_Source, collection.source)
    return collection.unstored_bytes if source.origin == source.id else collection.size_bytes


def copy_collection(original: Collection) -> Collection:
    """Return a collection with the same elements and a new id. Raises LimitExceeded if it is too large."""
    check_change(original.size_bytes)
    old = cast(_Source, original.source)
    source = _Source(old.loader, origin=old.origin)
    return Collection(original.kind, source, original.meta, [Tree(tree.root, source) for tree in original.trees])


def encode_changes(key: bytes, collection: Collection) -> tuple[bytes, commands.PagesOp | None]:
    """Return a collection's new root, and the operation that changes its pages, if any. The new pages are cached."""
    source, stamp, numbers = cast(_Source, collection.source), os.urandom(STAMP_BYTES), count()
    top, written, freed, detached = collection.changes(lambda: stamp + next(numbers).to_bytes(NAME_BYTES - STAMP_BYTES))
    flat: list[bytes] = []
    for number, (name, stored, page) in enumerate(written):
        if not number % STEP_PAGES:
            source.checkpoint()
        CACHE.add(source.id + name, page, len(stored))
        flat += name, stored
    if source.origin != source.id:
        referenced = set(unpack_page(top)[0]).union(*[page.values for _, _, page in written if page.height])
        flat += _subtrees(source, sorted(referenced.difference(flat[::2])))
        stamp, freed, detached = b"", [], []
    for number, name in enumerate(freed, 1):
        CACHE.discard(source.id + name)
        if not number % STEP_PAGES:
            source.checkpoint()
    operation = commands.PagesOp(commands.PAGES, key, source.id, stamp, flat, b"".join(freed), b"".join(detached))
    return source.id + top, operation if flat or freed or detached else None


def _subtrees(source: _Source, names: list[bytes]) -> Iterator[bytes]:
    """Yield the name and then the stored form of each of these pages, and of all pages below them."""
    for page in source.load([source.origin + name for name in names]):
        source.checkpoint()
        yield from (page.name, encode_page(page))
        if page.height:
            yield from _subtrees(source, page.values)
