"""Full disks, by name: an import or export may write to several."""

from __future__ import annotations

import contextlib
import errno
import tempfile
from collections.abc import Iterator
from pathlib import Path

from vaultdb.files.records import UnreadableFile

_FULL = (errno.ENOSPC, errno.EDQUOT)


@contextlib.contextmanager
def report_if_full(place: Path | None = None) -> Iterator[None]:
    """The block writes to files in `place`, by default the directory for temporary files. Raises Unreadable, naming it,
    if there is no space left.
    """
    try:
        yield
    except OSError as error:
        if error.errno not in _FULL:
            raise
        advice = "" if place else "; set TMPDIR to a directory on another disk"
        raise UnreadableFile(f"there is no space left in {place or tempfile.gettempdir()}{advice}") from error
