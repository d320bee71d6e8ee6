"""The child process of test_crash.py, which applies a fixed, endless series of entries until it is killed.

    python -m tests.storage.crashing_child DIRECTORY [split]

It prints the applied index and the flushed index after every write. With `split`, it has the bug that the test must
catch: the position and the data are written in separate batches.
"""

from __future__ import annotations

import os
import random
import sys
from pathlib import Path
from typing import Any

from tests.storage.databases import SMALL, plenty_of_room
from vaultdb.kv import commands
from vaultdb.kv.machine import AppliedPosition, Changes, StateMachine
from vaultdb.runtime.clock import monotonic_ns
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.flusher import Flusher
from vaultdb.wire.codec import pack, unpack


def requests_of(index: int) -> list[list[Any]]:
    """Return the commands of the entry at `index`. They use few keys, overwrite them often, and delete some."""
    source = random.Random(index)
    requests: list[list[Any]] = []
    for number in range(source.randint(0, 4)):
        keys = [b"key%03d" % source.randrange(300) for _ in range(source.randint(1, 20))]
        if source.random() < 0.3:
            requests.append([number, commands.delete(keys)])
        else:
            requests.append([number, commands.put((key, source.randbytes(source.randint(0, 100))) for key in keys)])
    decoded: list[list[Any]] = unpack(pack(requests))
    return decoded


class SplittingEngine(Engine):
    """An engine with the planted bug: it writes the position and the data in separate batches."""

    def write(self, changes: Changes, position: AppliedPosition, *_unused: Any) -> None:
        before = self.position()
        super().write({}, position)
        if position.applied_index % 5 == 0:
            self.flush()  # RocksDB does this itself whenever a memtable is full.
        self._position = before
        for key, versioned in changes.items():
            batch_of_one: Changes = {key: versioned}
            super().write(batch_of_one, before)
        super().write({}, position)


def main() -> None:
    directory = Path(sys.argv[1])
    engine = (SplittingEngine if "split" in sys.argv[2:] else Engine)(directory, SMALL)
    machine = StateMachine(engine)
    flusher = Flusher(engine, SMALL, plenty_of_room(directory))
    while True:
        for _ in range(random.Random(machine.applied_index).randint(1, 5)):
            machine.begin(machine.applied_index + 1, stamp_ms=machine.applied_index)
            machine.apply(requests_of(machine.applied_index))
        machine.write()
        flusher.poll(monotonic_ns())
        os.write(1, b"%d %d\n" % (machine.applied_index, flusher.flushed_index))


if __name__ == "__main__":
    main()
