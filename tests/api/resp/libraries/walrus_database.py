"""walrus: its cache and hashes. Its locks are not tested, because they need Redis lists."""

import sys

import walrus

database = walrus.Database(port=int(sys.argv[1]))
database.flushdb()
cache = database.cache("pages")
cache.set("home", [1, 2], 3600)
print(cache.get("home"), cache.get("none"))


@cache.cached(timeout=3600)
def square(number):
    print("computed")
    return number * number


print(square(5), square(5))
account = database.Hash("account")
account.update(name="desk", balance=5)
account.incr("balance", 10)
print(sorted(account.items()), len(account))
