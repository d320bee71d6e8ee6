"""The process sends heartbeats to its supervisor while one command reads many keys from a slow disk."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pytest

from tests.kv.memory_store import MemoryStore
from tests.kv.node import Node
from vaultdb.kv import commands
from vaultdb.kv.machine import DONE, Versioned
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cached_store import KEYS_AT_ONCE, CachedStore

KEYS = 1_000
NAMES = [b"k%04d" % number for number in range(KEYS)]


class SlowDisk(MemoryStore):
    """A fake engine that records the largest number of keys looked up between two heartbeats."""

    def __init__(self) -> None:
        super().__init__()
        self.most = 0
        self._since_beat = 0

    def beat(self) -> None:
        self._since_beat = 0

    def read(self, keys: Sequence[bytes]) -> list[Versioned | None]:
        self._count_keys(len(keys))
        return super().read(keys)

    def existing(self, keys: Sequence[bytes]) -> list[bytes]:
        self._count_keys(len(keys))
        return super().existing(keys)

    def rows(self, keys: Sequence[bytes]) -> list[bytes | None]:
        self._count_keys(len(keys))
        return super().rows(keys)

    def keys_in(self, start: bytes, end: bytes, limit: int) -> list[bytes]:
        found = super().keys_in(start, end, limit)
        self._count_keys(len(found))
        return found

    def _count_keys(self, keys: int) -> None:
        self._since_beat += keys
        self.most = max(self.most, self._since_beat)


COMMANDS: dict[str, Callable[[], commands.Command]] = {
    "put with a ttl": lambda: commands.put([(key, b"w") for key in NAMES], ttl_ms=5),
    "delete": lambda: commands.delete(NAMES),
    "delete range": lambda: commands.delete_range(b"", b""),
    "transaction": lambda: commands.txn([], [commands.op_get(key) for key in NAMES]),
    "compare": lambda: commands.txn([commands.compare_exists(key) for key in NAMES], [commands.op_delete(NAMES[0])]),
    "revoke": lambda: commands.lease_revoke(1),
}


@pytest.mark.sources
@pytest.mark.parametrize("kind", COMMANDS)
def test_heartbeats_continue_during_a_command_with_many_keys(kind: str) -> None:
    """Promise: however slow the disk is, storage looks up at most KEYS_AT_ONCE keys between two heartbeats.

    Planted bug: heartbeats are sent only between commands. A command that looks up 10,000 keys on disk then gets every
    replica killed, again after each restart.
    """
    disk = SlowDisk()
    store = CachedStore(disk, ValueCache(0), disk.beat)  # type: ignore[arg-type]  # the engine's twin
    node = Node(store)  # type: ignore[arg-type]  # only its data is not to be looked at
    node.do(commands.lease_grant(1, 5_000))
    node.do(commands.put([(key, b"v") for key in NAMES], lease=1))
    assert node.do(COMMANDS[kind]())[0] == DONE
    assert 0 < disk.most <= KEYS_AT_ONCE
    assert store.read(NAMES) == disk.read(NAMES), "whatever is asked for some at a time comes in its order"
