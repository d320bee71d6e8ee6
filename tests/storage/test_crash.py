"""After a kill at any moment, the database recovers to a state that it really had, and reports that state's index."""

from __future__ import annotations

import random
import subprocess
import sys
from pathlib import Path

import pytest

from tests.kv.memory_store import MemoryStore
from tests.storage.crashing_child import requests_of
from tests.storage.databases import open_engine
from vaultdb.kv.machine import AppliedPosition, StateMachine

PROJECT = Path(__file__).parents[2]
KEYS = [b"key%03d" % number for number in range(300)]


def run_until_killed(directory: Path, entries: int, *arguments: str) -> tuple[int, int]:
    """Let a child process apply `entries` more entries, then kill it with SIGKILL. Return its last reported (applied,
    flushed).
    """
    child = subprocess.Popen(
        [sys.executable, "-m", "tests.storage.crashing_child", str(directory), *arguments],
        cwd=PROJECT,
        stdout=subprocess.PIPE,
    )
    assert child.stdout is not None
    first: int | None = None
    reported = (0, 0)
    try:
        for line in child.stdout:
            applied, flushed = map(int, line.split())
            reported = (applied, flushed)
            first = applied if first is None else first
            if applied - first >= entries:
                break
        else:
            pytest.fail(f"the child ended by itself with {child.wait()}")
    finally:
        child.kill()
        child.wait()
        child.stdout.close()
    return reported


def inconsistency(directory: Path, model: tuple[StateMachine, MemoryStore]) -> str | None:
    """Open the database after a crash, advance the model to its index, and describe the difference. Return None if
    there is none.
    """
    machine, store = model
    engine = open_engine(directory)
    try:
        position = engine.position()
        found = engine.read(KEYS)
        scan = engine.scan()
        keys_count = len(scan.take(10_000, 1 << 30))
        scan.close()
    finally:
        engine.close()
    while machine.applied_index < position.applied_index:
        machine.begin(machine.applied_index + 1, stamp_ms=machine.applied_index)
        machine.apply(requests_of(machine.applied_index))
        machine.write()
    if machine.applied_index > position.applied_index:
        return f"it went back from {machine.applied_index} to {position.applied_index}"
    if position != store.position():
        return f"it stands at {position}; it should be {store.position()}"
    wrong = [key for key, versioned in zip(KEYS, found, strict=True) if versioned != store.data.get(key)]
    if wrong or keys_count != len(store.data):
        return (
            f"at index {position.applied_index}, {len(wrong)} keys are wrong, {keys_count} of {len(store.data)} there"
        )
    return None


def new_model() -> tuple[StateMachine, MemoryStore]:
    store = MemoryStore()
    return StateMachine(store), store


@pytest.mark.long
@pytest.mark.system
def test_data_index_and_revision_are_consistent_after_kill_9(tmp_path: Path) -> None:
    """One database crashes eight times, and each run continues from the recovered state.

    Flushes happen constantly, triggered by time, by size and by RocksDB itself. Nothing that was reported as flushed is
    lost.
    """
    source = random.Random(30)
    model = new_model()
    went_back = False
    for crash in range(8):
        applied, flushed = run_until_killed(tmp_path / "db", source.randint(50, 2_500))
        assert (found := inconsistency(tmp_path / "db", model)) is None, f"after crash {crash}: {found}"
        back_at = model[1].position().applied_index
        assert back_at >= flushed, (
            f"crash {crash}: entries up to {flushed} were called flushed, it is back at {back_at}"
        )
        went_back |= back_at < applied
    assert went_back, "no crash lost anything unflushed: too gentle to mean anything"
    assert model[1].position() > AppliedPosition(1_000, 1_000, 0), "too little happened for this test to mean anything"


@pytest.mark.long
@pytest.mark.system
@pytest.mark.sources
def test_the_check_catches_a_position_that_is_not_in_the_batch_of_its_data(tmp_path: Path) -> None:
    """This is the control for the check: with the bug planted, at least one of ten crashes must reveal it."""
    found = None
    for crash in range(10):
        directory = tmp_path / str(crash)
        run_until_killed(directory, 200 + 37 * crash, "split")
        found = inconsistency(directory, new_model())
        if found is not None:
            break
    assert found is not None, "position and data were written separately, and no crash showed it"
