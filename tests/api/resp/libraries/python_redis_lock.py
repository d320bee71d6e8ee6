"""python-redis-lock: a lock whose waiters block in BLPOP."""

import sys
import threading

import redis
import redis_lock

client = redis.Redis(port=int(sys.argv[1]))
lock, other = (redis_lock.Lock(client, "ledger", expire=3600, id=name) for name in ("first", "second"))
print(lock.acquire(), other.acquire(blocking=False), other.get_owner_id())
lock.extend(7200)
print(client.ttl("lock:ledger") > 3600)
threading.Timer(0.2, lock.release).start()
print(other.acquire(), lock.get_owner_id())
redis_lock.reset_all(client)
print(lock.locked())
