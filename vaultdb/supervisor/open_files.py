"""Computes and raises the limit on open files."""

from __future__ import annotations

import contextlib
import resource

OPEN_FILES_MAX = 1 << 17
"""The limit on open files that each process asks for. It is more than its connections and RocksDB files need."""


_INTERNAL_FILES = 1_024
"""The allowance for files other than client connections: tables, internal sockets and logs."""


def open_files_needed(connections_max: int) -> int:
    """Return how many open files the api process needs with `connections_max` HTTP clients and as many Redis
    clients.
    """
    return 2 * connections_max + _INTERNAL_FILES


def raise_open_files_limit() -> None:
    """Raise the soft limit on open files, often 1,024, to OPEN_FILES_MAX or the hard limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, OPEN_FILES_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with contextlib.suppress(ValueError, OSError):  # macOS has a maximum below its hard limit
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
