"""An in-memory store of pages, which checks the structure of what it is given."""

from vaultdb.btree import pages
from vaultdb.btree.collection import Collection
from vaultdb.btree.links import NAME_BYTES, unpack_page
from vaultdb.btree.pages import decode_page


def use_tiny_pages(monkeypatch):
    monkeypatch.setattr(pages, "LEAF_BYTES_MAX", 30)
    monkeypatch.setattr(pages, "CHILDREN_MAX", 4)


def own_bytes(page):
    return sum(map(len, page.keys)) if page.height else page.size_bytes


class PageStore:
    origin = b""

    def __init__(self):
        self.rows, self.named, self.loaded, self.calls = {}, 0, 0, 0

    def load(self, names):
        self.loaded += len(names)
        self.calls += 1
        return [decode_page(name, self.rows[name]) for name in names]

    def page(self, name):
        return self.load([name])[0]

    def checkpoint(self):
        pass

    def check_change(self, unstored_bytes):
        pass

    def new_name(self):
        self.named += 1
        return self.named.to_bytes(NAME_BYTES)

    def commit(self, collection):
        changes = collection.changes(self.new_name)
        written_bytes = sum(own_bytes(page) for _, _, page in changes.pages)
        for top in (tree.root for tree in collection.trees):  # It counts if it has changed, wherever it is stored.
            written_bytes += own_bytes(top) * (bool(top.unstored_bytes) - top.is_oversized)
        assert collection.unstored_bytes == written_bytes
        for name, data, page in changes.pages:
            assert page.count
            assert not page.is_overfull
            self.rows[name] = data
        for name in [*changes.freed, *self.with_descendants(changes.detached)]:
            del self.rows[name]
        assert sorted(self.with_descendants(unpack_page(changes.root)[0])) == sorted(self.rows)
        self.loaded = self.calls = 0
        return Collection.decode(changes.root, self)

    def with_descendants(self, names):
        for name in names:
            yield name
            yield from self.with_descendants(unpack_page(self.rows[name])[0])
