"""cachelib: the cache of Flask-Caching and Flask-Session."""

import sys

from cachelib import RedisCache

cache = RedisCache(port=int(sys.argv[1]), key_prefix="site:")
cache.clear()
print(cache.set("a", [1, 2], timeout=3600), cache.add("a", 3), cache.get("a"), cache.set_many({"b": 1, "c": "x"}))
print(cache.get_many("a", "b", "none"), cache.inc("n"), cache.inc("n", 4), cache.dec("n"), cache.has("b"))
print(cache.delete_many("a", "b"), cache.get("a"))
