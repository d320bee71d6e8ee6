"""Counts forks in `generation`, so that a child process can avoid using its parent's sockets, sessions and locks."""

from __future__ import annotations

import os

generation = 0


def _forked() -> None:
    global generation
    generation += 1


if hasattr(os, "register_at_fork"):  # only on systems that can fork
    os.register_at_fork(after_in_child=_forked)
