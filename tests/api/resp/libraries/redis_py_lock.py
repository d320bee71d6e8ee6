"""redis-py: locks."""

import sys

import redis

client = redis.Redis(port=int(sys.argv[1]))
client.delete("lock")
first, second = client.lock("lock", timeout=3600), client.lock("lock", timeout=3600, blocking=False)
print(first.acquire(), second.acquire(), first.locked(), first.owned(), second.owned())
print(first.extend(1800), 3600 < client.ttl("lock") <= 5400, first.reacquire(), 1800 < client.ttl("lock") <= 3600)
try:
    second.local.token = b"another"
    second.release()
except redis.exceptions.LockError as error:
    print(error)
first.release()
print(client.exists("lock"), second.acquire())
second.release()
with client.lock("lock", timeout=3600):
    print(client.exists("lock"))
print(client.exists("lock"))
