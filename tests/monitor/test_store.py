"""Tests that the monitor's history file survives crashes, and that neither a full disk nor a damaged file stops the
monitor.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from monitor import limits
from monitor.store import MonitorStore
from vaultdb.runtime.clock import wall_ms

KEPT_MS = {"event": 1_000_000, "step": 1_000_000}
WRITER = """
import sys
from pathlib import Path
from monitor.store import MonitorStore
from vaultdb.runtime.clock import wall_ms
store = MonitorStore(Path(sys.argv[1]), {"event": 1_000_000, "step": 1_000_000})
for number in range(1_000_000):
    store.put("event", f"{number:09}", wall_ms(), number)
    assert store.save()
    print(number, flush=True)
"""


class StoreOpener:
    """Opens one store after another on the same file."""

    def __init__(self, directory: Path) -> None:
        self.file = directory / "history.sqlite"
        self._store: MonitorStore | None = None

    def next(self) -> MonitorStore:
        self.close()
        self._store = MonitorStore(self.file.parent, KEPT_MS)
        return self._store

    def close(self) -> None:
        if self._store is not None:
            self._store.close()
        self._store = None


@pytest.fixture
def stores(tmp_path: Path) -> Iterator[StoreOpener]:
    stores = StoreOpener(tmp_path / "new" / "history")
    yield stores
    stores.close()


def filled(stores: StoreOpener, entries: int = 2_000) -> None:
    store = stores.next()
    for number in range(entries):
        store.put("event", f"{number:05}", wall_ms(), {"number": number, "text": "x" * 100})
    store.put("step", "1", wall_ms(), [1, None])
    stores.close()


def test_entries_survive_reopening(stores: StoreOpener) -> None:
    store = stores.next()
    for key in ("2", "1", "3"):
        store.put("event", key, wall_ms(), {"key": key})
    store.put("event", "2", wall_ms(), {"key": "new"})
    store.drop("event", "3")
    store.put("event", "old", wall_ms() - KEPT_MS["event"] - 1, {})
    store.put("event", "odd", wall_ms(), "no object")
    assert stores.next().load("event", dict[str, str]) == [{"key": "1"}, {"key": "new"}]
    assert stores.file.parent.stat().st_mode & 0o777 == 0o700


@pytest.mark.system
def test_what_was_saved_survives_sigkill(stores: StoreOpener) -> None:
    line = [sys.executable, "-c", WRITER, str(stores.file.parent)]
    with subprocess.Popen(line, stdout=subprocess.PIPE, text=True) as writer:
        assert writer.stdout is not None
        for _ in range(50):
            writer.stdout.readline()
        writer.send_signal(signal.SIGKILL)
        messages = [50, *map(int, writer.stdout.read().split())]
    store = stores.next()
    found = store.load("event", int)
    assert (store.damage, found) == ("", list(range(len(found))))
    assert len(found) >= messages[-1]


@pytest.mark.parametrize(("first", "pages"), [(10, 1), (30, 3), (2, 1)])
def test_the_readable_part_of_a_damaged_file_is_kept(stores: StoreOpener, first: int, pages: int) -> None:
    """Planted bug: reading stops at the damaged page, so all later entries are lost."""
    filled(stores)
    with stores.file.open("r+b") as file:
        file.seek(first * 4096)
        file.write(os.urandom(pages * 4096))
    store = stores.next()
    found = store.load("event", dict[str, object])
    assert store.damage
    assert not store.fault
    assert 500 < len(found) < 2_000
    assert found[-1]["number"] == 1_999
    assert store.load("step", list[object]) == [[1, None]]
    assert stores.file.with_suffix(".damaged").exists()
    again = stores.next()
    assert (again.damage, len(again.load("event", dict[str, object]))) == ("", len(found))


def test_a_file_that_is_not_a_database_is_moved_aside(stores: StoreOpener) -> None:
    stores.file.parent.mkdir(parents=True)
    stores.file.write_bytes(b"no database" * 1_000)
    store = stores.next()
    assert store.damage == "file is not a database"
    store.put("event", "1", wall_ms(), 1)
    assert stores.next().load("event", int) == [1]


def test_a_full_disk_only_delays_writes(stores: StoreOpener, monkeypatch: pytest.MonkeyPatch) -> None:
    """A limit on the file size makes SQLite report the same error as a full disk. Planted bug: entries that could not
    be written are discarded.
    """
    monkeypatch.setattr(limits, "STORE_BYTES_MAX", 64 * 4096)
    store = stores.next()
    store.put("event", "1", wall_ms(), "small")
    assert store.save()
    store.put("step", "1", wall_ms(), "x" * 100 * 4096)
    store.put("event", "2", wall_ms(), "late")
    assert not store.save()
    assert "full" in store.fault
    assert stores.file.stat().st_size <= 64 * 4096
    store.put("event", "1", wall_ms(), "newer")
    store.drop("step", "1")
    assert store.save()
    assert store.fault == ""
    assert stores.next().load("event", str) == ["newer", "late"]


def test_a_second_monitor_leaves_the_file_alone(stores: StoreOpener, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STORE_WAIT_MS", 1)
    first = stores.next()
    second = MonitorStore(stores.file.parent, KEPT_MS)
    assert "locked" in second.fault
    second.put("event", "1", wall_ms(), "second")
    assert not second.save()
    first.put("event", "1", wall_ms(), "first")
    second.close()
    assert stores.next().load("event", str) == ["first"]


def test_a_file_that_was_locked_at_the_start_is_written_later(
    stores: StoreOpener, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: a monitor that starts before its predecessor has exited never saves anything."""
    monkeypatch.setattr(limits, "STORE_WAIT_MS", 1)
    first = stores.next()
    first.put("event", "1", wall_ms(), "first")
    second = MonitorStore(stores.file.parent, KEPT_MS)
    second.put("event", "2", wall_ms(), "second")
    assert not second.save()
    stores.close()
    assert second.save()
    assert second.fault == ""
    second.close()
    assert stores.next().load("event", str) == ["first", "second"]


def test_old_entries_make_room_in_a_full_file(stores: StoreOpener, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the failure to write the new entry also rolls back the deletion of the old ones."""
    monkeypatch.setattr(limits, "STORE_BYTES_MAX", 64 * 4096)
    store = stores.next()
    store.put("event", "old", wall_ms() - KEPT_MS["event"] + 60_000, "x" * 40 * 4096)
    assert store.save()
    store.put("event", "new", wall_ms(), "y" * 40 * 4096)
    assert not store.save()
    later_ms = wall_ms() + 120_000
    monkeypatch.setattr("monitor.store.wall_ms", lambda: later_ms)
    assert store.save()
    assert [text[0] for text in stores.next().load("event", str)] == ["y"]


def test_entries_with_invalid_unicode_are_skipped(stores: StoreOpener) -> None:
    store = stores.next()
    store.put("event", "1", wall_ms(), {"text": "half a pair: \ud800"})
    store.put("event", "2", wall_ms(), {"text": "whole"})
    assert stores.next().load("event", dict[str, str]) == [{"text": "whole"}]


def test_others_cannot_read_the_file(stores: StoreOpener) -> None:
    """The files are private even if the directory already exists and is world-readable."""
    stores.file.parent.mkdir(mode=0o755, parents=True)
    store = stores.next()
    store.put("event", "1", wall_ms(), 1)
    assert store.save()
    assert {file.stat().st_mode & 0o777 for file in stores.file.parent.iterdir()} == {0o600}


def test_an_unwritable_location_is_not_fatal(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    store = MonitorStore(tmp_path / "file" / "history", KEPT_MS)
    assert "file" in store.fault
    store.put("event", "1", wall_ms(), 1)
    assert not store.save()
    assert store.load("event", int) == []
