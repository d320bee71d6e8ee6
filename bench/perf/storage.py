"""Measures how fast storage applies and reads, without sockets: state machine, cache and RocksDB in one thread.

    python -m bench storage [--keys 200000] [--value-bytes 100] [--dir DIRECTORY]

Each line of output is one run over all keys, in random order. It shows the rate by the clock, and the CPU time of this
thread, which is more reliable on a shared machine. The garbage collector is configured as in the real process. A "turn"
is everything that the process applies in one RocksDB batch.
"""

from __future__ import annotations

import argparse
import random
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from vaultdb import limits
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.config import LoggingSettings, StorageSettings
from vaultdb.kv import commands
from vaultdb.kv.machine import StateMachine
from vaultdb.runtime import logs
from vaultdb.runtime.garbage_collector import tune_garbage_collector
from vaultdb.storage.apply.entries import decode_entry
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.flusher import Flusher
from vaultdb.storage.integrity.digest import StateDigest
from vaultdb.storage.snapshots.checkpoints import CheckpointMaker, CheckpointRequest
from vaultdb.wire.codec import pack, unpack

CHECKPOINTS = 20


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=200_000)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--dir", type=Path, default=None)
    arguments = parser.parse_args()
    tune_garbage_collector()
    logs.configure(LoggingSettings(level="error"), process="bench")
    directory = Path(tempfile.mkdtemp(prefix="vdb-bench", dir=arguments.dir))
    try:
        measure(directory / "db", arguments.keys, arguments.value_bytes)
    finally:
        shutil.rmtree(directory)


def measure(path: Path, keys_count: int, value_bytes: int) -> None:
    keys = [b"key/%012d" % number for number in range(keys_count)]
    value = random.Random(1).randbytes(value_bytes)
    settings = StorageSettings()
    engine = Engine(path, settings)
    cache = ValueCache(settings.cache_bytes)
    store = CachedStore(engine, cache)
    machine = StateMachine(store)
    flusher = Flusher(engine, settings, DiskSpace(path, reserve_bytes=0))

    def apply(entries: list[bytes]) -> None:
        for payload in entries:
            index = machine.applied_index + 1
            entry = decode_entry(index, payload)
            machine.begin(index, entry.stamp_ms, entry.behind_ms)
            for *_, packed in entry.proposals:
                machine.apply(unpack(packed))
            machine.write()
            flusher.poll(time.monotonic_ns())

    print(f"{keys_count} keys, values of {value_bytes} bytes, cache {settings.cache_bytes // limits.MIB} MiB")
    for per_command, commands_per_batch in ((1, 1), (1, 100), (1, 1000), (10, 64), (100, 16), (1000, 4)):
        entries = put_entries(shuffled(keys), value, per_command, commands_per_batch)
        title = f"put, {per_command} a command, {commands_per_batch} a turn"
        report(title, keys_count, partial(apply, entries))
    for number, (per_command, commands_per_batch) in enumerate(((1, 1), (1, 10), (1, 50), (1, 250), (100, 16))):
        session = b"%016d" % number
        apply([entry([[0, commands.session_open(session, limits.SESSION_TTL_MS_MAX)]])])
        entries = idempotent_entries(session, shuffled(keys), value, per_command, commands_per_batch)
        title = f"put by the client, {per_command} a command, {commands_per_batch} a turn"
        report(title, keys_count, partial(apply, entries))
    for per_read in (1, 10, 100):
        wanted = shuffled(keys)[: min(keys_count, 100_000)]
        cache.fill(wanted, engine.read(wanted))
        misses = cache.misses
        report(f"get, {per_read} a read, cached", len(wanted), partial(read, store, wanted, per_read))
        assert cache.misses == misses, "the cache is too small for this measurement"
    engine.flush()
    for per_read in (1, 10, 100):
        wanted = shuffled(keys)
        report(f"get, {per_read} a read, from RocksDB", keys_count, partial(read, engine, wanted, per_read))
    report("state hash", keys_count, partial(run_digest, engine))
    entries = delete_entries(shuffled(keys), 100)
    report("delete, 1 a command, 100 a turn", keys_count, partial(apply, entries))
    measure_checkpoints(path.parent / "checkpoints", engine, flusher, machine, value)
    flusher.close()
    engine.close()


def measure_checkpoints(directory: Path, engine: Engine, flusher: Flusher, machine: StateMachine, value: bytes) -> None:
    """Make checkpoints one after another while writes continue at full speed."""
    disk_space = DiskSpace(directory.parent, reserve_bytes=0)
    checkpoints = CheckpointMaker(directory, "bench", 0, engine, flusher, disk_space)
    answers: list[object] = []
    freezes_us = []
    started, number = time.perf_counter(), 0
    for checkpoint_number in range(CHECKPOINTS):
        checkpoints.submit(CheckpointRequest(1, checkpoint_number, f"c{checkpoint_number}", answers.append))
        while len(answers) == checkpoint_number:
            number += 100
            machine.begin(machine.applied_index + 1, stamp_ms=1)
            machine.apply(
                [
                    [at, [commands.PUT, [b"checkpoint/%06d" % (at % 500_000), value]]]
                    for at in range(number, number + 100)
                ]
            )
            machine.write()
            flusher.poll(time.monotonic_ns())
            checkpoints.advance()
        freezes_us.append(checkpoints.statistics()["freeze_us"])
    seconds = time.perf_counter() - started
    checkpoints.close()
    freezes_us.sort()
    median_ms, worst_ms = freezes_us[len(freezes_us) // 2] / 1e3, freezes_us[-1] / 1e3
    print(
        f"{CHECKPOINTS} checkpoints beside {number / seconds:,.0f} puts/s: {seconds / CHECKPOINTS * 1e3:.0f} ms each,"
    )
    print(f"    in which the loop stands still for {median_ms:.1f} ms (median), {worst_ms:.1f} ms (worst)")


def shuffled(keys: list[bytes]) -> list[bytes]:
    return random.Random(len(keys)).sample(keys, len(keys))


def in_groups(items: list[bytes], size: int) -> Iterator[list[bytes]]:
    for start in range(0, len(items), size):
        yield items[start : start + size]


def entry(requests: list[object]) -> bytes:
    return pack([1, [[0, 1, 1, pack(requests)]]])


def put_entries(keys: list[bytes], value: bytes, per_command: int, commands_per_batch: int) -> list[bytes]:
    return [
        entry(
            [
                [number, commands.put((key, value) for key in group)]
                for number, group in enumerate(in_groups(batch, per_command))
            ]
        )
        for batch in in_groups(keys, per_command * commands_per_batch)
    ]


def idempotent_entries(
    session: bytes, keys: list[bytes], value: bytes, per_command: int, commands_per_batch: int
) -> list[bytes]:
    """Return log entries with the writes of one client session that has `commands_per_batch` calls in flight.

    Each entry acknowledges the replies to the calls in the previous entry.
    """
    entries, next_number = [], 1
    for batch in in_groups(keys, per_command * commands_per_batch):
        requests: list[object] = []
        lowest = next_number
        for group in in_groups(batch, per_command):
            pairs = [(key, value) for key in group]
            command = (
                commands.put(pairs) if per_command == 1 else commands.txn([], [commands.op_put(*p) for p in pairs])
            )
            idempotency_key = IdempotencyKey(session=session, sequence=next_number, lowest=lowest)
            requests.append([next_number, command, idempotency_key.encode(command)])
            next_number += 1
        entries.append(entry(requests))
    return entries


def delete_entries(keys: list[bytes], commands_per_batch: int) -> list[bytes]:
    return [
        entry([[number, commands.delete([key])] for number, key in enumerate(batch)])
        for batch in in_groups(keys, commands_per_batch)
    ]


def read(source: CachedStore | Engine, keys: list[bytes], per_read: int) -> None:
    for group in in_groups(keys, per_read):
        source.read(group)


def run_digest(engine: Engine) -> None:
    digest = StateDigest(engine)
    while not digest.advance():
        pass


def report(title: str, keys_count: int, work: Callable[[], None]) -> None:
    started, cpu_started = time.perf_counter(), time.thread_time()
    work()
    rate = keys_count / (time.perf_counter() - started)
    cpu_us = (time.thread_time() - cpu_started) * 1e6 / keys_count
    print(f"{title:52}{rate:12,.0f} keys/s {cpu_us:8.2f} us of processor time each")
