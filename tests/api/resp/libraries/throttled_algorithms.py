"""throttled-py: its rate-limiting algorithms."""

import sys

from throttled import RateLimiterType, Throttled, per_week, store

kept = store.RedisStore(server=f"redis://127.0.0.1:{sys.argv[1]}/0")
for algorithm in (
    RateLimiterType.FIXED_WINDOW,
    RateLimiterType.SLIDING_WINDOW,
    RateLimiterType.TOKEN_BUCKET,
    RateLimiterType.LEAKING_BUCKET,
    RateLimiterType.GCRA,
):
    throttle = Throttled(using=algorithm.value, quota=per_week(3, burst=3), store=kept)
    print(algorithm.value, [throttle.limit("desk").limited for _ in range(5)])
