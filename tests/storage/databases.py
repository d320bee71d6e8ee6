"""Small databases for tests, and log entries in the form that the consensus process sends."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from vaultdb import limits
from vaultdb.config import StorageSettings
from vaultdb.kv.machine import StateMachine
from vaultdb.runtime.checkpoint import Manifest, seal
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine
from vaultdb.wire.codec import pack

SMALL = StorageSettings(
    cache_bytes=64 * limits.KIB, block_cache_bytes=64 * limits.KIB, memtable_bytes=64 * limits.KIB, flush_interval_ms=50
)


def open_engine(path: Path) -> Engine:
    return Engine(path, SMALL)


class FullDisk(DiskSpace):
    """A fake disk that reports no free space until the test sets `free`."""

    free = 0

    def free_bytes(self) -> int:
        return self.free


def plenty_of_room(directory: Path) -> DiskSpace:
    return DiskSpace(directory, reserve_bytes=0)


def apply_all(applier: Applier, first_index: int, entries: list[bytes]) -> None:
    """Apply and write all entries, including the backlog that the applier leaves when it reaches its time limit on a
    busy machine.
    """
    assert applier.apply(first_index, entries)
    applier.write()
    while applier.has_backlog:
        applier.apply_backlog()
        applier.write()


def received_state(directory: Path, entries: list[bytes], *, scratch: Path) -> Manifest:
    """Create a sealed snapshot of the state after `entries` in `directory`, as if it had been received from a peer."""
    engine = open_engine(scratch)
    apply_all(Applier(StateMachine(engine), 0, StorageCounters()), 1, entries)
    directory.parent.mkdir(parents=True, exist_ok=True)
    index, revision, clock_ms = engine.checkpoint(directory)
    engine.close()
    return seal(directory, Manifest(cluster="local", node=1, index=index, revision=revision, clock_ms=clock_ms))


def sst_files(path: Path) -> list[Path]:
    return sorted(path.glob("*.sst"))


def flip_byte(file: Path, offset: int) -> None:
    with file.open("r+b") as handle:
        handle.seek(offset)
        byte = handle.read(1)
        handle.seek(offset)
        handle.write(bytes([byte[0] ^ 0xFF]))


def entry(*commands: Any, stamp_ms: int = 1, origin: int = 0, instance_id: int = 1, request: int = 1) -> bytes:
    """Return a log entry with one proposal, whose requests are numbered from `request`."""
    requests = [[request + number, command] for number, command in enumerate(commands)]
    return pack([stamp_ms, [[origin, instance_id, 1, pack(requests)]]])
