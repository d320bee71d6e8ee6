"""How many files a process may have open."""

from __future__ import annotations

import contextlib
import resource

OPEN_FILES_MAX = 1 << 17
"""More than the connections and the tables of any process."""


_INTERNAL_FILES = 1_024
"""Tables, sockets and logs."""


def open_files_needed(connections_max: int) -> int:
    """The most that the api process needs if so many clients may connect over each of its protocols."""
    return 2 * connections_max + _INTERNAL_FILES


def raise_open_files_limit() -> None:
    """Raise the soft limit, which often is 1,024, as far as the hard one lets this process."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, OPEN_FILES_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with contextlib.suppress(ValueError, OSError):  # macOS has a maximum below its hard limit
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
