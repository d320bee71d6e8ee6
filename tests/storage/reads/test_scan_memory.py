"""A real storage process scans a range of any size using only as much memory as a few pages need."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.storage.reads.storage_process import StorageUnderTest
from vaultdb import limits
from vaultdb.wire import ipc

pytestmark = pytest.mark.system

KEYS = 30_000
VALUE_BYTES = 2_000
GROWTH_BYTES_MAX = 16 * limits.MIB
"""The most that the process may grow while it scans the range of 60 MB."""


@pytest.fixture(scope="module")
def storage() -> Iterator[StorageUnderTest]:
    with tempfile.TemporaryDirectory(prefix="vdb") as directory:
        storage = StorageUnderTest(Path(directory))
        try:
            storage.load(KEYS, VALUE_BYTES)
            yield storage
        finally:
            storage.close()


@pytest.mark.long
@pytest.mark.parametrize("flags", [0, ipc.REVERSE, ipc.KEYS_ONLY, ipc.COUNT_ONLY])
def test_all_keys_come_once_in_order_and_memory_stays_flat(storage: StorageUnderTest, flags: int) -> None:
    """Planted bug: pages have no byte limit, or a count collects its rows. The process then grows by the size of the
    range.
    """
    storage.measure(flags, storage.scan(flags))
    done = storage.measure(flags, storage.scan(flags))
    assert done.most_bytes - done.before_bytes < GROWTH_BYTES_MAX, done


@pytest.mark.long
def test_all_keys_come_once_beside_writes(storage: StorageUnderTest) -> None:
    storage.measure(0, storage.scan(0, overwrite_bytes=100))
