"""Detects whether this process has been forked. A child must not use its parent's sockets, session numbers
and locks.
"""

from __future__ import annotations

import os

generation = 0


def _forked() -> None:
    global generation
    generation += 1


if hasattr(os, "register_at_fork"):  # only on systems that can fork
    os.register_at_fork(after_in_child=_forked)
