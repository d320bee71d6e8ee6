"""aiocache: a cache, and the locks that prevent cache stampedes and lost updates."""

import asyncio
import sys

import redis.asyncio
from aiocache import RedisCache
from aiocache.lock import OptimisticLock, RedLock


async def main():
    cache = RedisCache(endpoint="127.0.0.1", port=int(sys.argv[1]), timeout=None)
    await cache.clear()
    await cache.set("price", "100.5", ttl=3600)
    print(await cache.get("price"), await cache.exists("price"), await cache.increment("n", 3))
    async with RedLock(cache, "price", lease=3600):
        print(await cache.get("price"))
    async with OptimisticLock(cache, "price") as lock:
        await lock.cas("101")
    print(await cache.get("price"), await cache.delete("price"))
    await cache.close()


assert redis.asyncio
asyncio.run(main())
