"""Simulates kill -9 at the log's failpoints. The next process must find either the old or the new log, intact."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.consensus.log_harness import VOTERS, Harness, Image, change, entry, image_of, open_log
from vaultdb.consensus.log import files as log_files
from vaultdb.consensus.log.files import segment_path
from vaultdb.consensus.log.format import SegmentHeader
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.members.new_log import begin_log
from vaultdb.raft.membership import NOBODY_YET, Membership
from vaultdb.raft.state import HardState, Snapshot
from vaultdb.runtime import failpoints

GROWN = Membership((1, 2, 3, 4), context='{"size": "four"}')


class Killed(BaseException):
    """Simulates the death of the process. Nothing between the failpoint and the test catches it."""


class CrashScenario:
    """A log with several segments, which is reopened after a simulated kill at a failpoint."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._monkeypatch = monkeypatch
        self.harness = Harness(directory)
        self.harness.append(change(1, GROWN), hard_state=HardState(1, 2, 0), notes=b"notes")
        for index in range(2, 31):
            self.harness.append(entry(index))
        self.before = image_of(self.harness.log)._replace(notes=b"notes")

    def kill_at(self, point: str, occurrence: int, action: Callable[[], object]) -> bool:
        """Run `action` with a kill at the given occurrence of `point`, and return whether that occurrence was reached.

        If it was, the log is reopened in the state in which the kill left it.
        """
        reached = 0

        def kill() -> None:
            nonlocal reached
            reached += 1
            if reached == occurrence:
                raise Killed

        with self._monkeypatch.context() as patch:
            patch.setitem(failpoints.armed, point, kill)
            try:
                action()
            except Killed:
                self.harness.close()
                self.harness.open()
                return True
        self.harness.close()
        return False

    def found(self) -> Image:
        """Return the recovered state, after checking that the log can be appended to and reopened."""
        found = image_of(self.harness.log)
        more = entry(self.harness.log.last_index + 1, term=self.harness.log.last_term)
        self.harness.append(more)
        self.harness.reopen()
        assert self.harness.read_all() == [*found.entries, more]
        self.harness.close()
        return found


@pytest.fixture
def scenario(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CrashScenario:
    scene = CrashScenario(tmp_path / "log", monkeypatch)
    scene.harness.reopen()
    scene.before = image_of(scene.harness.log)
    return scene


@pytest.mark.parametrize("point", ["log.segment.closed", "log.segment.written", "log.segment.created"])
def test_killed_while_a_segment_is_begun(scenario: CrashScenario, point: str) -> None:
    """All acknowledged entries survive.

    The entry that triggered the new segment is missing, because it is written after all of these failpoints.
    """
    harness = scenario.harness
    while harness.tail._size < harness.segment_bytes:
        harness.append(entry(harness.log.last_index + 1))
    before = harness.read_all()
    assert scenario.kill_at(point, 1, lambda: harness.append(entry(harness.log.last_index + 1)))
    assert scenario.found().entries == before


@pytest.mark.parametrize("occurrence", [1, 2, 3, 10])
@pytest.mark.parametrize(
    "point",
    ["log.segment.closed", "log.segment.written", "log.segment.created", "log.anew.durable", "log.void.removed"],
)
def test_killed_while_the_log_is_reset(scenario: CrashScenario, point: str, occurrence: int) -> None:
    """Recovery finds either the old or the new log, intact, and no file of the other.

    A new segment that has only its header counts as the new log, without entries.
    """
    harness = scenario.harness
    snapshot = Snapshot(50, 4, VOTERS)

    def reset_to_snapshot() -> None:
        harness.append(entry(51, term=4), hard_state=HardState(4, 3, 50), snapshot=snapshot, notes=b"new")

    if not scenario.kill_at(point, occurrence, reset_to_snapshot):
        assert occurrence > 1, "every point is reached once at least"
        return
    found = image_of(harness.log)
    is_new = found.restored.base_index == 50
    assert is_new == (point not in ("log.segment.closed",))
    if is_new:
        is_bare = point in ("log.segment.written", "log.segment.created")
        assert found.entries == ([] if is_bare else [entry(51, term=4)])
        assert found.restored.memberships == ((50, VOTERS),)
        assert found.restored.hard_state == HardState(4, 3, 50)
        assert found.notes == b"new"
        assert not segment_path(harness.directory, 1).exists(), "recovery deletes what became void"
    else:
        assert found == scenario.before
    scenario.found()


@pytest.mark.parametrize("occurrence", range(1, 6))
def test_killed_while_the_log_is_cut(scenario: CrashScenario, occurrence: int) -> None:
    """Each segment is durably deleted before the next, so the remaining log starts at or before the requested index."""
    harness = scenario.harness
    assert scenario.kill_at("log.cut.removed", occurrence, lambda: harness.cut(28))
    found = scenario.found()
    base = found.restored.base_index
    assert 0 < base <= 28
    assert found.entries == [one for one in scenario.before.entries if one.index > base]
    assert found.restored.hard_state == scenario.before.restored.hard_state
    assert found.restored.memberships == ((base, GROWN),)


def test_killed_while_the_very_first_segment_is_begun(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for point in ("log.directory.made", "log.segment.written", "log.segment.created"):
        directory = tmp_path / point / "node" / "log"

        def kill() -> None:
            raise Killed

        with monkeypatch.context() as patch:
            patch.setitem(failpoints.armed, point, kill)
            with pytest.raises(Killed):
                open_log(directory)
        log = open_log(directory)
        assert image_of(log).entries == []
        log.close()


@pytest.mark.parametrize(
    ("point", "has_founded"),
    [
        ("log.segment.closed", False),
        ("log.segment.written", True),
        ("log.segment.created", True),
        ("log.anew.durable", True),
        ("log.void.removed", True),
    ],
)
def test_killed_while_a_cluster_is_founded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, point: str, has_founded: bool
) -> None:
    """The node either repeats the founding decision or is a founder. Its log id stays the same in both cases."""

    def opened() -> WriteAheadLog:
        return WriteAheadLog(tmp_path / "log", "local", 1, NOBODY_YET)

    def kill() -> None:
        raise Killed

    log = opened()
    with monkeypatch.context() as patch:
        patch.setitem(failpoints.armed, point, kill)
        with pytest.raises(Killed):
            begin_log(log, GROWN)
    log.close()
    found = opened()
    assert (found.is_blank, found.log_id) == (not has_founded, log.log_id)
    if found.is_blank:
        begin_log(found, GROWN)
    found.close()
    found = opened()
    assert found.restored.memberships == ((0, GROWN),)
    found.close()


def test_a_crash_point_in_the_log_kills_a_real_process(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A failpoint name used above exists in the code, and the action that the environment arms kills a real process."""
    token = tmp_path / "token"
    token.touch()
    pid = os.fork()
    if pid == 0:
        try:
            monkeypatch.setitem(failpoints.armed, "log.segment.created", lambda: failpoints._die_once(str(token)))
            open_log(tmp_path / "log")
        finally:
            os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGKILL
    log = open_log(tmp_path / "log")
    assert log.last_index == 0
    log.close()


@pytest.mark.sources
@pytest.mark.parametrize("created_before", [False, True])
def test_every_directory_that_was_made_is_durable_before_the_log_is_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, created_before: bool
) -> None:
    """The parent of a new directory must be synced, even if a killed earlier process created it.

    Planted bugs: not syncing the parents; syncing only the parents of the directories that this process created.
    """
    directory = tmp_path / "all" / "data" / "node" / "log"
    if created_before:
        directory.mkdir(parents=True)
    synced: list[Path] = []
    before_the_first_segment: set[Path] = set()
    create_segment, fsync = log_files.create_segment, os.fsync

    def recording_fsync(fd: int) -> None:
        synced.append(Path(os.readlink(f"/proc/self/fd/{fd}")))
        fsync(fd)

    def creating(path: Path, header: SegmentHeader) -> int:
        before_the_first_segment.update(synced)
        return create_segment(path, header)

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", recording_fsync)
        patch.setattr("vaultdb.consensus.log.wal.create_segment", creating)
        open_log(directory).close()
    assert before_the_first_segment >= {tmp_path, *list(directory.parents)[:3]}
    assert directory in synced
