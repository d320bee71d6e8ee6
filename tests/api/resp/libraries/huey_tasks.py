"""Huey: a task queue with priorities, results, a schedule and locks. The program takes the place of its worker."""

import sys

from huey import PriorityRedisHuey, RedisHuey

for kind in (RedisHuey, PriorityRedisHuey):
    huey = kind(kind.__name__, port=int(sys.argv[1]))
    double = huey.task(name="double")(lambda number: 2 * number)
    options = {"priority": 9} if kind is PriorityRedisHuey else {}
    results = [double(1), double(2, **options), double.schedule((3,), delay=3600), double(4)]
    results[-1].revoke()
    while huey.pending_count():
        print(huey.execute(huey.dequeue()))
    print([result.get() for result in results], huey.scheduled_count(), huey.read_schedule())
    with huey.lock_task("report"):
        print(huey.is_locked("report"))
    print(huey.is_locked("report"))
    huey.flush()
