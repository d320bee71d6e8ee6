"""Gives a supervisor exclusive use of a node's data, with a lock in the data directory and a private runtime
directory.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
import shutil
import stat
from pathlib import Path

import psutil

from vaultdb import limits
from vaultdb.errors import AlreadyOwned, ConfigInvalid, Fatal, IoFailed, WrongIdentity
from vaultdb.runtime import clock
from vaultdb.runtime.disks import file_id
from vaultdb.runtime.supervisor_link import check_in_place
from vaultdb.supervisor.identity import ProcessIdentity

_RETRY_MS = 10
RECOVERY_NAME = "recovery.json"
"""This file in `restoring_dir` marks an interrupted recovery, which can be resumed (maintenance/recover.py)."""
START_BYTES_MIN = 1 * limits.MIB
"""The free space that a node needs to start. With less, it could not even open its log and its database."""


class DataLock:
    """An exclusive flock on a file in the data directory, held by this process and all children that inherit it.

    A second node on the same directory is therefore refused as long as any process of the first is alive. The file
    holds the identity of the owner, and is never removed.
    """

    def __init__(self, path: Path, fd: int) -> None:
        self._path = path
        self._fd = fd
        self._directory = file_id(path.parent)

    @classmethod
    def acquire(cls, path: Path, *, grace_ms: float = 0) -> DataLock:
        """Take the lock; wait up to `grace_ms` for children of a dead owner to be gone. Raises AlreadyOwned or
        IoFailed.
        """
        deadline_ns = clock.deadline_after_ms(grace_ms)
        make_data_dir(path.parent)
        try:
            fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise IoFailed(f"{path}: {error.strerror}") from error
        while True:
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError as error:
                if clock.ms_until(deadline_ns) <= 0:
                    os.close(fd)
                    raise AlreadyOwned(
                        f"{path.parent} is in use by {holder_of(path)}; stop that process, or wait for it to finish"
                    ) from error
                clock.sleep_ms(_RETRY_MS)
        lock = cls(path, fd)
        lock.write_owner()
        return lock

    def write_owner(self) -> None:
        """Write this process's identity to the lock file, so that a second owner's error message can name it."""
        text = json.dumps(ProcessIdentity.of(os.getpid()).record()).encode()
        try:
            os.ftruncate(self._fd, 0)
            os.pwrite(self._fd, text, 0)
        except OSError as error:
            raise IoFailed(f"{self._path}: {error.strerror}") from error

    def check_directory(self) -> None:
        """Raise CorruptData if the directory is no longer the one that was locked."""
        check_in_place(self._path.parent, self._directory)

    def renew(self, *, is_rebuilt: bool = False) -> None:
        """Take the lock again if its file was deleted or replaced. Another directory is accepted only if `is_rebuilt`.

        The kernel caches the path of an open file, so the check does not wait for a local disk.
        """
        with contextlib.suppress(OSError, Fatal):
            if is_rebuilt:
                self._directory = file_id(self._path.parent)
            if file_id(self._path) != file_id(self._fd):
                self.check_directory()
                _replace_descriptor(self._fd, self.acquire(self._path).fileno())

    def fileno(self) -> int:
        return self._fd

    def release(self) -> None:
        """Close this process's descriptor; the lock lives on while a child has it."""
        os.close(self._fd)


def holder_of(path: Path) -> str:
    """Describe the holder of the lock file `path`: the process named in it, or else any process that has it open."""
    with contextlib.suppress(OSError, ValueError):
        owner = ProcessIdentity.parse(json.loads(path.read_text()))
        if owner is not None and owner.is_alive():
            return f"pid {owner.pid}"
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if process.pid != os.getpid() and any(entry.path == str(path) for entry in process.open_files()):
                return f"pid {process.pid}"
    return "another process"


def lock_holder(path: Path) -> str | None:
    """Describe the holder of the lock file `path`, or return None if it is not locked."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return holder_of(path)
    finally:
        os.close(fd)
    return None


def make_data_dir(path: Path) -> None:
    """Create `path` and its parents. Raises IoFailed with the reason if that fails."""
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise IoFailed(f"cannot create the directory {path}: {_obstacle(path, error)}") from error


def _obstacle(path: Path, error: OSError) -> str:
    nearest = nearest_existing(path)
    if not nearest.is_dir():
        return f"{nearest} is not a directory"
    if error.errno == errno.ENOENT:  # although the parent exists, as in /proc
        return f"the file system of {nearest} does not allow new directories"
    return os.strerror(error.errno or 0)


def check_space(path: Path) -> None:
    """Raises IoFailed when the disk under the directory `path`, which need not exist yet, has less than
    START_BYTES_MIN free.
    """
    try:
        disk = os.statvfs(nearest_existing(path))
    except OSError as error:
        raise IoFailed(f"{path}: {error.strerror}") from error
    free_blocks = disk.f_bavail if os.geteuid() else disk.f_bfree
    free_bytes = free_blocks * disk.f_frsize
    if disk.f_blocks and free_bytes < START_BYTES_MIN:
        needed = (
            f"{free_bytes // limits.KIB} KiB are free, but a node needs {START_BYTES_MIN // limits.KIB} KiB to start"
        )
        raise IoFailed(f"{path}: {os.strerror(errno.ENOSPC)} ({needed})")


def nearest_existing(path: Path) -> Path:
    return next(level for level in (path, *path.parents) if os.path.lexists(level))


def restoring_dir(data_path: Path) -> Path:
    """Return the directory in which a restore builds the nodes' data. It exists until all of that is moved into
    place.
    """
    return data_path / ".restoring"


def check_restored(data_path: Path) -> None:
    """Raise WrongIdentity if a restore into `data_path` was interrupted, so that only some nodes may have the data."""
    if (restoring_dir(data_path) / RECOVERY_NAME).exists():
        raise WrongIdentity(
            f"a recovery in {data_path} was interrupted; run the same `recover` command again to finish it"
        )
    if restoring_dir(data_path).exists():
        raise WrongIdentity(
            f"a restore into {data_path} was interrupted; delete the node directories in it, then delete"
            f" {restoring_dir(data_path)}, and restore again"
        )


def make_private_dir(path: Path, *, levels: int) -> int:
    """Create `path` and its last `levels` parents as directories that only this user can access.

    Return a descriptor that holds a shared lock on `path`, so that cleaners of temporary directories leave it alone.
    Raises ConfigInvalid if one of the directories is a symlink, belongs to another user or is open to others, and
    IoFailed if the system refuses.
    """
    try:
        for level in [*reversed(path.parents[:levels]), path]:
            with contextlib.suppress(FileExistsError):
                level.mkdir(mode=0o700)
            _check_private(level)
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        raise IoFailed(f"{path}: {error.strerror}") from error
    return fd


def renew_private_dir(path: Path, fd: int, *, levels: int) -> bool:
    """If the directory that `make_private_dir` opened as `fd` is gone, create an empty one and return True."""
    with contextlib.suppress(OSError, IoFailed, ConfigInvalid):
        if file_id(path) != file_id(fd):
            _replace_descriptor(fd, make_private_dir(path, levels=levels))
            empty_dir(path)
            return True
    return False


def _replace_descriptor(fd: int, new_fd: int) -> None:
    os.dup2(new_fd, fd, inheritable=False)
    os.close(new_fd)


def _check_private(level: Path) -> None:
    found = level.lstat()
    mode = stat.S_IMODE(found.st_mode)
    if not stat.S_ISDIR(found.st_mode):
        fault = "is not a directory"
    elif found.st_uid != os.getuid():
        fault = f"belongs to user id {found.st_uid}, not to {os.getuid()}"
    elif mode & 0o077:
        fault = f"is accessible to other users: its mode is {mode:04o}, but must be 0700"
    else:
        return
    raise ConfigInvalid("runtime directory", [f"{level} {fault}"])


def empty_dir(path: Path, *, keep: Path | None = None) -> None:
    """Remove the files of `path`, all but `keep`."""
    for entry in path.glob("*"):
        if entry != keep:
            with contextlib.suppress(OSError):
                entry.unlink()


def remove_private_dir(path: Path) -> None:
    """Remove `path` with all that is in it, and its parent if that is empty now."""
    shutil.rmtree(path, ignore_errors=True)
    with contextlib.suppress(OSError):
        path.parent.rmdir()
