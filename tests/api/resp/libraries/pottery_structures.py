"""pottery: Redis-backed Python containers and locks."""

import sys

from pottery import BloomFilter, NextID, RedisCounter, RedisDeque, RedisDict, RedisList, RedisSet, Redlock
from redis import Redis

client = Redis(port=int(sys.argv[1]))
client.flushdb()
lock = Redlock(key="printer", masters={client}, auto_release_time=3600)
print(lock.acquire(), bool(lock.locked()))
lock.extend()
lock.release()
print(bool(lock.locked()))
ids = NextID(key="orders", masters={client})
print([next(ids) for _ in range(3)])
positions = RedisDict({"AAPL": 100, "MSFT": -5}, redis=client, key="positions")
positions["AAPL"] += 50
del positions["MSFT"]
print(dict(positions), "AAPL" in positions, len(positions))
counted = RedisCounter("abracadabra", redis=client, key="letters")
counted.update("bar")
print(sorted(counted.items()))
orders, recent = RedisList([1, 2, 3], redis=client, key="list"), RedisDeque("abc", 3, redis=client, key="deque")
orders.insert(1, 9)
recent.append("d")
print(list(orders), list(recent), sorted(RedisSet("abca", redis=client, key="set")))
seen = BloomFilter(["a", "b"], num_elements=100, false_positives=0.01, redis=client, key="seen")
print("a" in seen, "c" in seen, len(seen))
