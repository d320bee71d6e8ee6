"""The log of a node that does not run, opened as that node would open it, without a change to any of its files."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from vaultdb import limits
from vaultdb.consensus.log.files import segment_numbers, segment_path
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.storage_stream import payload_of
from vaultdb.errors import IoFailed
from vaultdb.raft.membership import NOBODY_YET

_CHANGED_MAX = 2
"""Recovery writes to the last segment, or, if that was only being begun, to the one before it."""


class OfflineLog:
    """A log as storage needs it, committed entries and others."""

    def __init__(self, log: WriteAheadLog) -> None:
        self._log = log
        self.base_index = log.base_index
        self.last_index = log.last_index
        self.commit_index = log.hard_state.commit
        """The commit index that the node knew when it last wrote to its log; more may be committed."""

    def payloads(self, first: int) -> list[bytes]:
        """The payloads of the entries from `first` on, as storage gets them: at least one, perhaps not all. Raises
        CorruptData, IoFailed.
        """
        return [payload_of(entry) for entry in self._log.entries(first, self.last_index, limits.APPEND_BYTES_MAX)]


@contextmanager
def open_offline_log(directory: Path, cluster: str, node: int, scratch: Path) -> Iterator[OfflineLog]:
    """The log of `node` of `cluster` in `directory`. Raises CorruptData, WrongRelease or IoFailed.

    Opening a log cuts its tail. So it is opened in a directory of its own in `scratch`, with links to the segments, and
    copies of those that may be changed.
    """
    with tempfile.TemporaryDirectory(prefix=".log-", dir=scratch) as name:
        view = Path(name)
        try:
            numbers = segment_numbers(directory)
            for number in numbers:
                source, target = segment_path(directory.resolve(), number), segment_path(view, number)
                if number in numbers[-_CHANGED_MAX:]:
                    shutil.copyfile(source, target)
                else:
                    target.symlink_to(source)
        except OSError as error:
            raise IoFailed(f"{error.filename or directory} cannot be read: {error.strerror}") from error
        log = WriteAheadLog(view, cluster, node, NOBODY_YET)
        try:
            yield OfflineLog(log)
        finally:
            log.close()
