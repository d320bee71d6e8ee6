"""redlock-py: the Redlock algorithm on a single server."""

import sys

from redlock import Redlock

manager = Redlock([{"host": "127.0.0.1", "port": int(sys.argv[1]), "db": 0}], retry_count=1)
lock = manager.lock("resource", 3_600_000)
print(bool(lock), manager.lock("resource", 3_600_000))
manager.unlock(lock)
lock = manager.lock("resource", 3_600_000)
print(bool(lock))
manager.unlock(lock)
