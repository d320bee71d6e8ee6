"""Identifies the current process, so that a forked child does not use its parent's sockets, sessions and leases."""

from __future__ import annotations

import os

_offset = 0


def process() -> int:
    """Return a number that changes with every fork.

    It includes the process id, because servers such as uWSGI fork without running Python's hooks. It also counts the
    forks that Python knows of, because a process can get the id of an ancestor that has exited.
    """
    return os.getpid() + _offset


def _forked() -> None:
    global _offset
    _offset += 1 << 32


if hasattr(os, "register_at_fork"):  # only on systems that can fork
    os.register_at_fork(after_in_child=_forked)
