"""walrus: its cache, locks and containers."""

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
with database.lock("book", ttl=3_600_000):
    print(database.lock("book").acquire(block=False))
orders, venues, bids = database.List("orders"), database.Set("venues"), database.ZSet("bids")
orders.extend("abc")
venues.add("XNAS", "XLON")
bids.add({"a": 100.1, "b": 99.5})
print(orders.popleft(), list(orders), sorted(venues), list(bids))
database.Stream("trades").add({"price": 100}, id="1-1")
group = database.consumer_group("risk", ["trades"])
print(group.create(), group.read(), group.trades.ack("1-1"))
seen, counters = database.bloom_filter("seen", 1024), database.bit_field("counters")
seen.add("order-1")
print("order-1" in seen, "order-2" in seen, counters.incrby("u8", 8, 300, "SAT").get("u16", 0).execute())
