"""Cuts the power to a simulated disk at every write, sync and deletion. Acknowledged entries must survive, and no entry
may survive in part. Unlike a real ext4 file system, the simulated disk exposes a missing directory sync.
"""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.consensus.log_harness import SMALL_SEGMENT_BYTES, VOTERS, Harness, Image, change, entry, image_of, open_log
from tests.consensus.power_cuts import PowerCuts, State, restore
from tests.rotation import rotating
from vaultdb.consensus.log.files import read_header, segment_path
from vaultdb.raft.membership import Membership, decode
from vaultdb.raft.messages import NOBODY, Entry, EntryKind
from vaultdb.raft.state import HardState, RestoredState, Snapshot

NEVER_RUN = HardState(0, NOBODY, 0)
GROWN = Membership((1, 2, 3, 4), context='{"size": "four"}')


def image_on(state: State, directory: Path) -> Image:
    """Return the log that is recovered from `state`, after checking that it can be appended to and reopened."""
    log = open_log(restore(state, directory))
    found = image_of(log)
    tail = log.tail()
    more = entry(log.last_index + 1, term=log.last_term or 1)
    log.written(tail.write(None, [more], SMALL_SEGMENT_BYTES))
    tail.close()
    log.close()
    log = open_log(directory)
    assert image_of(log).entries == [*found.entries, more]
    assert log.memberships == found.restored.memberships
    log.close()
    return found


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    harness = Harness(tmp_path / "log")
    yield harness
    harness.close()


def write_a_log(harness: Harness) -> None:
    """Write several segments, with commands, a membership, a hard state and notes."""
    harness.append(change(1, GROWN), hard_state=HardState(1, 2, 0), notes=b"old")
    for index in range(2, 10):
        harness.append(entry(index))
    assert harness.log.segments >= 3


def test_a_power_cut_at_any_step_of_taking_a_snapshot(
    harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Recovery finds either the old or the new log, intact. Entries written with the snapshot may be missing until they
    are acknowledged.

    Planted bugs: older segments are deleted before the new one is durable; the header's commit index covers entries
    after the header; the header has the previous hard state.
    """
    write_a_log(harness)
    harness.reopen()
    old = image_of(harness.log)
    disk = PowerCuts(harness.directory)
    with monkeypatch.context() as patch:
        disk.watch(patch)
        written = harness.tail.write(
            HardState(5, 3, 22),
            [entry(21, term=4), entry(22, term=5)],
            SMALL_SEGMENT_BYTES,
            snapshot=Snapshot(20, 4, VOTERS),
            notes=b"new",
        )
        disk.is_acknowledged = True
        harness.log.written(written)
        states = disk.take()
    harness.reopen()
    new = image_of(harness.log)
    assert new.restored == (HardState(5, 3, 22), 20, 4, 22, 5, ((20, VOTERS),))
    bare = Image(RestoredState(HardState(5, 3, 20), 20, 4, 20, 4, ((20, VOTERS),)), [], b"new")
    found = [(image_on(state, tmp_path / "cut"), is_acknowledged) for state, is_acknowledged in states]
    for image, is_acknowledged in found:
        assert image in ([new] if is_acknowledged else [old, bare, new])
    assert {image.restored for image, _ in found} == {old.restored, bare.restored, new.restored}, "no step was left out"


@pytest.mark.parametrize("is_bare", [False, True])
def test_a_power_cut_while_recovery_deletes_what_a_snapshot_voided(
    harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_bare: bool
) -> None:
    """The previous process was killed, and its unsynced data exists only in the page cache. Recovery must sync that
    data before it deletes the old segments.

    Planted bug: deleting before syncing.
    """
    write_a_log(harness)
    old_files = {path.name: path.read_bytes() for path in harness.files}
    harness.reopen()
    old = image_of(harness.log)
    number = harness.log.segments + 1
    written = harness.tail.write(None, [], SMALL_SEGMENT_BYTES, snapshot=Snapshot(20, 4, VOTERS))
    new_segment = segment_path(harness.directory, number)
    data = new_segment.read_bytes()[: written.end]
    header = data[: read_header(harness.directory, number)[1]]
    harness.close()
    restore(old_files | {new_segment.name: header if is_bare else data}, harness.directory)
    disk = PowerCuts(harness.directory)
    with monkeypatch.context() as patch:
        disk.watch(patch, unsynced={new_segment.name: b"" if is_bare else header})
        harness.open()
        disk.is_acknowledged = True
        new = image_of(harness.log)
        states = disk.take()
    assert (new.restored.base_index, new.restored.memberships) == (20, ((20, VOTERS),))
    for state, is_acknowledged in states:
        assert image_on(state, tmp_path / "cut") in ([new] if is_acknowledged else [old, new])


@dataclass
class Model:
    """A simple reference model of a log's contents."""

    base_index: int = 0
    base_term: int = 0
    base_membership: Membership = VOTERS
    entries: list[Entry] = field(default_factory=list)
    hard_state: HardState = NEVER_RUN
    notes: bytes = b""

    @property
    def last_index(self) -> int:
        return self.base_index + len(self.entries)

    def write(
        self, hard_state: HardState | None, entries: list[Entry], snapshot: Snapshot | None, notes: bytes
    ) -> Model:
        clone = Model(*(getattr(self, name) for name in self.__dataclass_fields__))
        if snapshot is not None:
            clone.base_index, clone.base_term, clone.base_membership = snapshot
            clone.entries = []
        if entries:
            clone.entries = [*clone.entries[: entries[0].index - clone.base_index - 1], *entries]
        clone.hard_state = hard_state or self.hard_state
        clone.notes = notes or self.notes
        return clone

    def image(self, base_index: int) -> Image:
        """Return the expected state of the log after a cut at `base_index`."""
        cut = self.entries[: base_index - self.base_index]
        kept = self.entries[base_index - self.base_index :]
        memberships = [(self.base_index, self.base_membership), *_changes(cut)]
        known = [(base_index, memberships[-1][1]), *_changes(kept)]
        base_term = cut[-1].term if cut else self.base_term
        last_term = kept[-1].term if kept else base_term
        restored = RestoredState(self.hard_state, base_index, base_term, self.last_index, last_term, tuple(known))
        return Image(restored, kept, self.notes)


def _changes(entries: list[Entry]) -> list[tuple[int, Membership]]:
    return [(e.index, decode(e.payload)) for e in entries if e.kind == EntryKind.MEMBERSHIP]


class History:
    """A random sequence of log operations, checked against the Model with a simulated power cut at each step."""

    def __init__(self, seed: int, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.rng = random.Random(seed)
        self.harness = Harness(directory / "log", segment_bytes=self.rng.choice([400, 700, 1500]))
        self.cut_directory = directory / "cut"
        self.disk = PowerCuts(self.harness.directory)
        self.disk.watch(monkeypatch)
        self.model = Model()
        self.images: dict[frozenset[tuple[str, bytes]], Image] = {}

    def recovered(self, state: State) -> Image:
        """Recover each state only once. A step begins with the states that the previous one ended with."""
        files = frozenset(state.items())
        if files not in self.images:
            self.images[files] = image_on(state, self.cut_directory)
        return self.images[files]

    def step(self) -> None:
        self.rng.choices([self.write, self.snapshot, self.cut, self.reopen], weights=[20, 1, 3, 2])[0]()
        log, expected = self.harness.log, self.model.image(self.harness.log.base_index)
        assert image_of(log).entries == expected.entries
        assert log.memberships == expected.restored.memberships
        assert log.term(log.base_index) == expected.restored.base_term

    def write(self) -> None:
        model, rng = self.model, self.rng
        settled = max(model.base_index, model.hard_state.commit)
        first = model.last_index + 1 if rng.random() < 0.7 else rng.randint(settled + 1, model.last_index + 1)
        term = self.harness.log.last_term + (first <= model.last_index) + (rng.random() < 0.1)
        entries = self.some_entries(first, max(term, 1), rng.randint(0, 3))
        last = entries[-1].index if entries else model.last_index
        self.write_and_check(self.some_hard_state(max(term, 1), last), entries, None)

    def snapshot(self) -> None:
        index = self.rng.randint(
            max(self.model.hard_state.commit, self.model.base_index) + 1, self.model.last_index + 9
        )
        term = self.harness.log.last_term + 1
        entries = self.some_entries(index + 1, term, self.rng.randint(0, 2))
        snapshot = Snapshot(index, term, self.some_membership(index))
        self.write_and_check(HardState(term, 1, self.rng.randint(index, index + len(entries))), entries, snapshot)

    def cut(self) -> None:
        before = self.harness.log.base_index
        settled = max(before, self.model.hard_state.commit)
        index = self.rng.choice([settled, self.rng.randint(before, settled)])
        self.disk.take()
        after = self.harness.cut(index)
        for state, _ in self.disk.take():
            found = self.recovered(state)
            assert before <= found.restored.base_index <= after <= index
            assert found == self.model.image(found.restored.base_index)

    def reopen(self) -> None:
        base = self.harness.log.base_index
        self.disk.take()
        self.harness.reopen()
        assert image_of(self.harness.log) == self.model.image(base)
        for state, _ in self.disk.take():
            assert self.recovered(state) == self.model.image(base)

    def write_and_check(self, hard_state: HardState | None, entries: list[Entry], snapshot: Snapshot | None) -> None:
        """Perform the write, and check every disk state that a power cut could leave."""
        notes = self.rng.randbytes(4) if self.rng.random() < 0.2 else b""
        before = self.model.image(self.harness.log.base_index)
        self.model = self.model.write(hard_state, entries, snapshot, notes)
        self.disk.take()
        written = self.harness.tail.write(
            hard_state, entries, self.harness.segment_bytes, snapshot=snapshot, notes=notes
        )
        self.disk.is_acknowledged = True
        self.harness.log.written(written)
        after = self.model.image(self.harness.log.base_index)
        for state, is_acknowledged in self.disk.take():
            found = self.recovered(state)
            if is_acknowledged:
                assert found == after
            elif snapshot is not None and found.restored.base_index == snapshot.index:
                assert (
                    found.restored.hard_state == self.model.hard_state._replace(commit=snapshot.index) or found == after
                )
            else:
                assert found in (before, after)

    def some_entries(self, first: int, term: int, count: int) -> list[Entry]:
        return [
            change(index, self.some_membership(index), term)
            if self.rng.random() < 0.3
            else entry(index, term, size=self.rng.randint(0, 120))
            for index in range(first, first + count)
        ]

    def some_membership(self, index: int) -> Membership:
        return Membership((1, 2, 3), context=json.dumps({str(index): self.rng.randrange(100)}))

    def some_hard_state(self, term: int, last_index: int) -> HardState | None:
        if self.rng.random() < 0.75:
            return None
        commit = self.rng.randint(min(self.model.hard_state.commit, last_index), last_index)
        return HardState(term, self.rng.randint(-1, 3), max(commit, self.model.hard_state.commit))


@pytest.mark.parametrize(
    ("seed", "steps"),
    [
        (8, 20),
        *rotating([1, 2, 3, 4], 60),  # segments of 400 bytes
        *rotating([0, 7], 60),  # segments of 700 bytes
        *rotating([5, 6], 60),  # segments of 1,500 bytes
    ],
)
def test_a_random_history_with_a_power_cut_at_every_step(
    seed: int, steps: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bugs: the index or the tail does not revert an overwritten membership; notes are lost with a new segment;
    `begins` is ignored; older segments are deleted before the new one is durable; `overwrites_base` is ignored.
    """
    history = History(seed, tmp_path, monkeypatch)
    for _ in range(steps):
        history.step()
    history.harness.close()


def test_a_power_cut_at_any_step_of_creating_a_segment(
    harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: the full segment is truncated to its last record without a sync. The truncated bytes reappear after
    the power cut, and look like damage in a closed segment.
    """
    disk = PowerCuts(harness.directory)
    entries: list[Entry] = []
    with monkeypatch.context() as patch:
        disk.watch(patch)
        while harness.log.segments < 3:
            before, entries = entries, [*entries, entry(len(entries) + 1)]
            written = harness.tail.write(None, entries[-1:], SMALL_SEGMENT_BYTES)
            disk.is_acknowledged = True
            harness.log.written(written)
            for state, is_acknowledged in disk.take():
                found = image_on(state, tmp_path / "cut").entries
                assert found == entries or (found == before and not is_acknowledged)
