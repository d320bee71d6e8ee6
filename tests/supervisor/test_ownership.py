"""Tests of process identities, the data directory's lock and the runtime directory.

They guard against killing an unrelated process, and against two owners of one directory.
"""

from __future__ import annotations

import errno
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from tests.processes import set_the_clock, wait_until
from vaultdb.errors import AlreadyOwned, ConfigInvalid, IoFailed
from vaultdb.supervisor import ownership, status
from vaultdb.supervisor.identity import ProcessIdentity
from vaultdb.supervisor.ownership import (
    DataLock,
    check_space,
    lock_holder,
    make_data_dir,
    make_private_dir,
    remove_private_dir,
)


@pytest.fixture
def unrelated_process() -> Iterator[subprocess.Popen[bytes]]:
    """Yield a live process that does not belong to any node."""
    process = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    yield process
    process.kill()
    process.communicate()


@pytest.mark.system
def test_an_unrelated_process_with_a_reused_pid_is_not_signalled(unrelated_process: subprocess.Popen[bytes]) -> None:
    """A stale record names a pid that another process now has. Planted bug: comparing only the pid."""
    now = ProcessIdentity.of(unrelated_process.pid)
    earlier = replace(now, start=f"{(now.start or '').partition('/')[0]}/1")
    other_boot = replace(now, start=f"00000000-0000-0000-0000-000000000000/{(now.start or '').partition('/')[2]}")
    released = ProcessIdentity(unrelated_process.pid, now.create_time - 60)
    for stale in (earlier, other_boot, released):
        assert not stale.is_alive()
        assert not stale.signal(signal.SIGKILL)
    assert unrelated_process.poll() is None


@pytest.mark.system
def test_the_process_itself_is_signalled(unrelated_process: subprocess.Popen[bytes]) -> None:
    identity = ProcessIdentity.of(unrelated_process.pid)
    assert identity.is_alive()
    assert identity.signal(signal.SIGKILL)
    wait_until(lambda: not identity.is_alive(), "a zombie is not alive")
    unrelated_process.wait()
    assert not identity.signal(signal.SIGKILL)


@pytest.mark.system
def test_a_process_is_still_recognized_after_a_clock_change(
    unrelated_process: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Setting the clock changes the creation time that the system reports for every process.

    Planted bug: comparing creation times although the start time in ticks is available.
    """
    if not Path("/proc/sys/kernel/random/boot_id").exists():
        pytest.skip("this system tells creation times only")
    written = json.loads(json.dumps(ProcessIdentity.of(unrelated_process.pid).record()))
    set_the_clock(monkeypatch, seconds=3_600)
    identity = ProcessIdentity.parse(written)
    assert identity is not None
    assert identity.is_alive()
    assert identity.signal(signal.SIGKILL)


@pytest.mark.system
def test_a_record_of_a_version_without_ticks_names_its_process(unrelated_process: subprocess.Popen[bytes]) -> None:
    """This version must be able to stop a cluster that an earlier release started."""
    identity = ProcessIdentity.parse(
        {"pid": unrelated_process.pid, "create_time": psutil.Process(unrelated_process.pid).create_time()}
    )
    assert identity is not None
    assert identity.is_alive()


@pytest.mark.system
@pytest.mark.parametrize("refusal", [errno.ENOSYS, errno.EPERM, errno.EMFILE])
def test_without_handles_the_pid_is_signalled(
    unrelated_process: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch, refusal: int
) -> None:
    """Old kernels have no pidfd_open, and seccomp filters may block it.

    Planted bug: interpreting the error to mean that the process has exited.
    """

    def refuse(_pid: int) -> int:
        raise OSError(refusal, os.strerror(refusal))

    monkeypatch.setattr(os, "pidfd_open", refuse, raising=False)
    identity = ProcessIdentity.of(unrelated_process.pid)
    assert not replace(identity, create_time=0.0, start=None).signal(signal.SIGKILL)
    assert unrelated_process.poll() is None
    assert identity.signal(signal.SIGKILL)
    assert unrelated_process.wait() == -signal.SIGKILL
    assert not identity.signal(signal.SIGKILL)


@pytest.mark.parametrize(
    "record", [None, [], {}, {"pid": 1}, {"pid": "1", "create_time": 1.0}, {"pid": -1, "create_time": 1.0}]
)
def test_a_damaged_record_matches_no_process(record: object) -> None:
    """Signalling pid -1 would reach every process of the user."""
    assert ProcessIdentity.parse(record) is None


def test_the_lock_has_one_owner_and_names_it(tmp_path: Path) -> None:
    path = tmp_path / "node0" / "lock"
    lock = DataLock.acquire(path)
    assert lock_holder(path) == f"pid {os.getpid()}"
    with pytest.raises(AlreadyOwned, match=f"node0 is in use by pid {os.getpid()}"):
        DataLock.acquire(path)
    lock.release()
    assert lock_holder(path) is None
    DataLock.acquire(path).release()


def test_a_stale_lock_file_with_a_reused_pid_does_not_block_locking(tmp_path: Path) -> None:
    """Only the kernel's lock counts. A record left in the file by a dead owner is ignored."""
    path = tmp_path / "lock"
    path.write_text(json.dumps(ProcessIdentity.of(os.getpid()).record()))
    assert lock_holder(path) is None
    DataLock.acquire(path).release()


def test_failing_to_create_the_lock_reports_a_one_line_error(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(IoFailed, match="file is not a directory"):
        DataLock.acquire(tmp_path / "file" / "lock")


def test_a_directory_that_cannot_be_made_names_the_obstacle() -> None:
    """The system's error for /proc/x, "no such file", would mislead the operator."""
    with pytest.raises(IoFailed, match="directory /dev/null/x: /dev/null is not a directory"):
        make_data_dir(Path("/dev/null/x"))
    with pytest.raises(IoFailed, match="/proc/x: the file system of /proc does not allow new directories"):
        make_data_dir(Path("/proc/x"))


def test_a_start_without_room_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The error message has the path and the system's error text. A missing directory is not created."""
    check_space(tmp_path / "node0")
    monkeypatch.setattr(ownership, "START_BYTES_MIN", 1 << 60)
    with pytest.raises(IoFailed, match=f"{tmp_path}/node0: No space left on device"):
        check_space(tmp_path / "node0")
    assert not list(tmp_path.iterdir())


def test_private_directories_are_made_at_every_level(tmp_path: Path) -> None:
    path = tmp_path / "base" / "cluster" / "node0"
    os.close(make_private_dir(path, levels=2))
    assert [oct(level.stat().st_mode)[-3:] for level in (path, *path.parents[:2])] == ["700"] * 3
    (path / "socket").touch()
    remove_private_dir(path)
    assert not (tmp_path / "base" / "cluster").exists()


def test_a_private_directory_is_not_followed_through_a_link(tmp_path: Path) -> None:
    (tmp_path / "elsewhere").mkdir(mode=0o700)
    (tmp_path / "base").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(ConfigInvalid, match="base is not a directory"):
        make_private_dir(tmp_path / "base" / "cluster", levels=1)
    assert not list((tmp_path / "elsewhere").iterdir())


@pytest.mark.long
def test_a_directory_of_another_user_is_refused(tmp_path: Path) -> None:
    if os.getuid() != 0:
        pytest.skip("only root can give a directory away")
    (tmp_path / "base").mkdir(mode=0o700)
    os.chown(tmp_path / "base", 12345, -1)
    with pytest.raises(ConfigInvalid, match="belongs to user id 12345"):
        make_private_dir(tmp_path / "base" / "cluster", levels=1)


def test_a_status_that_cannot_be_written_leaves_the_old_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the runtime directory's disk is full, the status update is lost, but the supervisor keeps running."""
    path = tmp_path / "supervisor.json"
    status.write(path, {"node": "node0"})

    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(json, "dumps", fail)
    status.write(path, {"node": "node1"})
    assert status.read(path) == {"node": "node0"}


def test_status_is_replaced_atomically(tmp_path: Path) -> None:
    """A reader never sees a partial record, and a damaged record is treated as missing."""
    path = tmp_path / "supervisor.json"
    assert status.read(path) is None
    status.write(path, {"node": "node0"})
    status.write(path, {"node": "node1"})
    assert status.read(path) == {"node": "node1"}
    assert [entry.name for entry in tmp_path.iterdir()] == ["supervisor.json"]
    path.write_text('{"node": ')
    assert status.read(path) is None
