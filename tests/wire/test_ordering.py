"""The accesses to shared memory have the fences that ARM needs, which bench/arm/litmus.py checks against its model."""

from __future__ import annotations

import ctypes
import mmap
import platform
from types import SimpleNamespace

import pytest

from vaultdb.kv.store import AppliedPosition
from vaultdb.storage.db import cache as cache_writer
from vaultdb.wire import cache, lease, ordering

pytestmark = pytest.mark.sources


class Trace(list):
    """Records a load by the name of its location, a store with a trailing `=`, and a fence as `|`."""

    def calls(self, function, name):
        return lambda *arguments: self.append(name) or function(*arguments)

    def words(self, words, *names):
        trace = self

        class Words:
            def __getitem__(self, at):
                trace.append(names[at % len(names)])
                return words[at]

            def __setitem__(self, at, value):
                trace.append(names[at % len(names)] + "=")
                words[at] = value

            def __iter__(self):
                trace.append(names[0])
                return iter(words)

        return Words()

    def struct(self, struct, name):
        load, store = self.calls(struct.unpack_from, name), self.calls(struct.pack_into, name + "=")
        return SimpleNamespace(size=struct.size, unpack_from=load, pack_into=store)

    def of(self, function, *arguments):
        self.clear()
        function(*arguments)
        return " ".join(self)


@pytest.fixture
def trace(monkeypatch):
    trace = Trace()
    for module in (cache, cache_writer, lease):
        monkeypatch.setattr(module, "fence", lambda: trace.append("|"))
    return trace


def test_the_fences_of_the_cache(trace, monkeypatch):
    memory = mmap.mmap(-1, 1 << 16)
    writer = cache_writer.ValueCache(len(memory), memory)
    reader = writer.reader
    reader.words, reader.buckets = trace.words(reader.words, "oldest", "end"), trace.words(reader.buckets, "bucket")
    writer._memory = SimpleNamespace(seek=memory.seek, write=trace.calls(memory.write, "record="))
    monkeypatch.setattr(cache, "COMMIT", trace.struct(cache.COMMIT, "record"))
    monkeypatch.setattr(cache, "_HEADER_AND_KEY", trace.struct(cache._HEADER_AND_KEY, "record"))

    assert trace.of(writer.begin, AppliedPosition()).endswith("oldest= | record= | end=")
    written = trace.of(writer.write, {b"a": (b"1", 1), b"b": None}, AppliedPosition(1, 1))
    assert written == "bucket record= | bucket= " * 2 + "record= | end="
    assert trace.of(reader.lookup, [b"a"], 0, 0) == "oldest end | record bucket record | oldest"


def test_the_fences_of_the_lease(trace, monkeypatch):
    shared = lease.SharedLease(bytearray(1 << 12))
    shared._words = trace.words(shared._words, "until", "index", "committed", "floor", "last")
    shared._marks, shared._range_indexes = (
        trace.words(shared._marks, "mark"),
        trace.words(shared._range_indexes, "slot"),
    )
    monkeypatch.setattr(lease, "_BOUNDS", trace.struct(lease._BOUNDS, "bounds"))

    assert trace.of(shared.mark_range, b"x", b"y", 2) == "floor slot floor= | bounds= | slot= last="
    assert trace.of(shared.publish, 10, 2, 1) == "| index= committed= | until= |"
    assert trace.of(shared.index, 5) == "until | index"
    assert trace.of(shared.are_current, [b"a"], [(b"1", 1)], 1) == "last slot bounds mark | floor"
    assert trace.of(shared.withdraw) == "until= |"


@pytest.mark.parametrize(
    ("machine", "has_library", "has_fence", "is_supported"),
    [
        ("x86_64", True, False, True),
        ("aarch64", True, True, True),
        ("aarch64", False, False, False),
        ("riscv64", True, False, False),
    ],
)
def test_shared_memory_is_read_only_where_it_is_ordered(monkeypatch, machine, has_library, has_fence, is_supported):
    def load(name):
        if not has_library:
            raise OSError(name)
        return SimpleNamespace(atomic_thread_fence=lambda _: None)

    monkeypatch.setattr(platform, "machine", lambda: machine)
    monkeypatch.setattr(ctypes, "PyDLL", load)
    monkeypatch.setattr(ordering, "fence", ordering.load_fence())
    assert (ordering.fence is not None) == has_fence
    for reader in (cache.CacheReader, lease.SharedLease):
        assert (reader.of(mmap.mmap(-1, 1 << 16)) is not None) == is_supported
