"""Runs a program without redis-py's socket timeouts: `python -P without_timeouts.py PROGRAM [ARGUMENT...]`.

They are 5 s by default, which a reply can exceed on a busy machine. That is most likely for a node's first script,
which has to start the script process. Most libraries create their own connections, so the timeouts are removed here.
"""

from __future__ import annotations

import runpy
import sys
from functools import wraps
from typing import Any

import redis.asyncio.connection
import redis.connection


def remove_timeouts(connection_class: Any) -> None:
    original = connection_class.__init__

    @wraps(original)
    def initialize(self: Any, *arguments: Any, **options: Any) -> None:
        original(self, *arguments, **options)
        self.socket_timeout = self.socket_connect_timeout = None

    connection_class.__init__ = initialize


if __name__ == "__main__":
    remove_timeouts(redis.connection.AbstractConnection)
    remove_timeouts(redis.asyncio.connection.AbstractConnection)
    del sys.argv[0]
    runpy.run_path(sys.argv[0], run_name="__main__")
