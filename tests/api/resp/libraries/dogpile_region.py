"""dogpile.cache: a cache region with a distributed lock."""

import sys

from dogpile.cache import make_region

region = make_region().configure(
    "dogpile.cache.redis",
    expiration_time=3600,
    arguments={"port": int(sys.argv[1]), "distributed_lock": True, "lock_timeout": 3600, "thread_local_lock": False},
)
region.delete_multi(["quote", "tests"])


def create():
    print("created")
    return {"price": 100.5}


print(region.get_or_create("quote", create), region.get_or_create("quote", create))
region.set_multi({"tests": 1})
print(region.get_multi(["tests", "quote"]))
region.delete("quote")
print(region.get("quote"))
