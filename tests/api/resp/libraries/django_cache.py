"""django-redis: the cache of a Django site."""

import sys
from concurrent.futures import ThreadPoolExecutor

import django
from django.conf import settings

settings.configure(
    CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://127.0.0.1:{sys.argv[1]}/0"}}
)
django.setup()

from django.core.cache import cache  # noqa: E402  it needs the settings

cache.clear()
cache.set("user:1", {"name": "Ada", "roles": ["admin"]}, timeout=3600)
print(cache.get("user:1"), cache.get("none", 5), cache.add("user:1", 2), cache.ttl("user:1") > 1800)
print(cache.get_or_set("computed", lambda: 7), cache.get_many(["computed", "none"]))
cache.set("visits", 0)
with ThreadPoolExecutor(10) as threads:
    list(threads.map(lambda _: cache.incr("visits"), range(50)))
print(cache.get("visits"), cache.decr("visits", 10))
with cache.lock("job", timeout=3600):
    print("locked")
print(sorted(cache.keys("*")), cache.delete_pattern("user:*"), cache.touch("visits", 3600), cache.has_key("user:1"))
try:
    cache.incr("none")
except ValueError as error:
    print("ValueError", error)
