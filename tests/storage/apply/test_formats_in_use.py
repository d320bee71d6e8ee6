"""New commands are valid once their version is activated, on every replica and after restarts and copies."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.consensus.programs import NEWER
from tests.kv.memory_store import MemoryStore
from tests.storage.databases import entry, open_engine
from vaultdb import versions
from vaultdb.errors import CorruptData, WrongRelease
from vaultdb.kv import commands, validation
from vaultdb.kv.machine import DONE, REFUSED, StateMachine
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.counters import StorageCounters
from vaultdb.versions import FIRST
from vaultdb.wire.codec import pack

NEW_KIND = 99
SWITCH = pack([versions.to_dict(NEWER)])
PUT = entry(commands.put([(b"k", b"v")]))
NEW_COMMAND = entry([NEW_KIND])


@pytest.fixture
def next_release(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a newer release that has an additional command, which requires command version 4."""
    monkeypatch.setattr(versions, "NEWEST", NEWER)
    monkeypatch.setitem(validation._VALIDATORS, NEW_KIND, lambda command: len(command) == 1)
    needed = validation._version_needed
    monkeypatch.setattr(validation, "_version_needed", lambda one: 4 if one == [NEW_KIND] else needed(one))


def outcomes(applier: Applier, first_index: int, *entries: bytes) -> list[int]:
    assert applier.apply(first_index, list(entries))
    return [result[1] for result in (applier.write() or {}).get(1, [])]


def applier_on(store: MemoryStore) -> Applier:
    return Applier(StateMachine(store), 0, StorageCounters())


@pytest.mark.sources
@pytest.mark.usefixtures("next_release")
def test_a_new_command_is_refused_until_it_is_switched_on() -> None:
    """Planted bug: replicas of the new release execute a command that replicas of the old release refuse."""
    store = MemoryStore()
    assert outcomes(applier_on(store), 1, PUT, NEW_COMMAND, SWITCH, NEW_COMMAND) == [DONE, REFUSED, DONE]
    assert outcomes(applier_on(store), 5, NEW_COMMAND) == [DONE], "after a restart too"


def test_the_released_program_refuses_it_alike() -> None:
    assert outcomes(applier_on(MemoryStore()), 1, PUT, NEW_COMMAND) == [DONE, REFUSED]


@pytest.mark.sources
@pytest.mark.usefixtures("next_release")
def test_a_reverted_activation_does_not_enable_new_formats() -> None:
    machine = StateMachine(MemoryStore())
    machine.begin(1, 0)
    machine.activate_versions(NEWER)
    machine.revert()
    machine.begin(1, 0)
    assert machine.apply([[1, [NEW_KIND]]])[0][1] == REFUSED


def test_the_database_refuses_older_programs_from_then_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The same applies to every copy of the database, such as a snapshot or a backup."""
    with monkeypatch.context() as patched:
        patched.setattr(versions, "NEWEST", NEWER)
        engine = open_engine(tmp_path / "db")
        applier = Applier(StateMachine(engine), 0, StorageCounters())
        assert outcomes(applier, 1, PUT) == [DONE]
        assert (engine.in_use(), engine._db.get(b"\x00format")) == (FIRST, b"\0\0\0\2"), "the released program reads it"
        outcomes(applier, 2, SWITCH)
        engine.checkpoint(tmp_path / "copy")
        engine.close()
        for path in (tmp_path / "db", tmp_path / "copy"):
            engine = open_engine(path)
            assert engine.in_use() == NEWER
            engine.close()
    for path in (tmp_path / "db", tmp_path / "copy"):
        with pytest.raises(WrongRelease, match="peers format 7, log format 3, database format 3, commands format 12"):
            open_engine(path)


def test_an_entry_that_names_no_formats_is_damage() -> None:
    with pytest.raises(CorruptData, match="entry at index 1 is damaged: its format versions"):
        applier_on(MemoryStore()).apply(1, [pack([1])])
