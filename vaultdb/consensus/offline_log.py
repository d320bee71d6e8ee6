"""Opens the log of a stopped node, with the same recovery as the node would run, but without changing its files."""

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
"""The number of segments at the end of the log that recovery may modify.

It modifies the last segment, and also the previous segment if the last has no header yet.
"""


class OfflineLog:
    """Reads the entries of a stopped node's log, committed or not, in the form in which storage applies them."""

    def __init__(self, log: WriteAheadLog) -> None:
        self._log = log
        self.base_index = log.base_index
        self.last_index = log.last_index
        self.voters = {*log.memberships[-1][1].voters, *log.memberships[-1][1].outgoing}
        self.commit_index = log.hard_state.commit
        """The commit index as of the node's last write to its log. Later entries may be committed too."""

    def payloads(self, first: int) -> list[bytes]:
        """Return the payloads of one or more entries from `first` on. Raises CorruptData or IoFailed."""
        return [payload_of(entry) for entry in self._log.entries(first, self.last_index, limits.APPEND_BYTES_MAX)]


@contextmanager
def open_offline_log(directory: Path, cluster: str, node: int, scratch: Path) -> Iterator[OfflineLog]:
    """Open the log of `node` in `directory` for reading. Raises CorruptData, WrongRelease or IoFailed.

    Recovery truncates a torn tail. So the log is opened in a temporary directory below `scratch`, which has copies of
    the segments that may be modified, and symbolic links to the others.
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
