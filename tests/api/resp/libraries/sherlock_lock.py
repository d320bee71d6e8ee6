"""sherlock: distributed locks, with its Redis backend."""

import sys

import redis
import sherlock

sherlock.configure(backend=sherlock.backends.REDIS, client=redis.Redis(port=int(sys.argv[1])), expire=3600)
lock, other = sherlock.Lock("resource"), sherlock.Lock("resource")
print(lock.acquire(), other.acquire(blocking=False), lock.locked())
lock.release()
print(lock.locked(), other.acquire(blocking=False))
other.release()
