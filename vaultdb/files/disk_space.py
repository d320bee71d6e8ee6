"""Reports which directory ran out of space, since an import or export may write to several disks."""

from __future__ import annotations

import contextlib
import errno
import tempfile
from collections.abc import Iterator
from pathlib import Path

from vaultdb.files.records import UnreadableFile

_FULL = (errno.ENOSPC, errno.EDQUOT)


@contextlib.contextmanager
def report_if_full(directory: Path | None = None) -> Iterator[None]:
    """Turn a full disk or exceeded quota in the block into an UnreadableFile that names `directory`, by default the
    temporary directory.
    """
    try:
        yield
    except OSError as error:
        if error.errno not in _FULL:
            raise
        advice = "" if directory else "; set TMPDIR to a directory on another disk"
        raise UnreadableFile(f"there is no space left in {directory or tempfile.gettempdir()}{advice}") from error
