"""limits: the rate-limiting strategies that Flask-Limiter and slowapi use."""

import sys

from limits import parse
from limits.storage import storage_from_string
from limits.strategies import FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter

storage = storage_from_string(f"redis://127.0.0.1:{sys.argv[1]}/0")
for strategy in (FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter):
    storage.reset()
    limiter = strategy(storage)
    rate = parse("3/hour")
    print(strategy.__name__, [limiter.hit(rate, "desk") for _ in range(5)], limiter.test(rate, "desk"))
    print(limiter.get_window_stats(rate, "desk").remaining, limiter.hit(rate, "other", cost=3))
    limiter.clear(rate, "desk")
    print(limiter.test(rate, "desk"))
