"""Plays prepared calls of a Python client in a separate process, and reports how they were answered.

    python -P bench/load/client_player.py FILE vaultdb|redis CALLS SECONDS BEGIN PORT...

It uses only the public interface of the clients, so PYTHONPATH may name any version of VaultDB. FILE has a list of
[number, kind, key, value, limit] as JSON. The other arguments and the output are those of player.c.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from typing import Any

WARM_UP_SHARE = 0.2


async def _call(client: Any, kind: str, key: str, value: bytes, limit: int) -> bool:
    """Make one call, and return whether its result is correct."""
    if kind == "scan":
        return [entry.key async for entry in client.scan(start=key, limit=limit)][:1] == [key]
    if kind in ("read", "modify") and await client.get(key) != value:
        return False
    if kind != "read":
        await client.put(key, value)
    return True


async def _play(client: Any, calls: list[Any], concurrency: int, seconds: float, begin: float) -> dict[str, Any]:
    times_ms: dict[int, list[float]] = {}
    wrong: list[str] = []
    answers = 0
    started = time.perf_counter()
    begun = started + WARM_UP_SHARE * seconds
    end = begun + (1 - WARM_UP_SHARE) * seconds

    async def caller(share: list[Any]) -> None:
        nonlocal answers
        at = int(begin * len(share))
        sent = started  # so every caller makes a call, however late it begins
        while sent < end:
            number, kind, key, value, limit = share[at]
            if not await _call(client, kind, key, value, limit):
                wrong.append(f"{kind} {key}")
            answers += 1
            answered = time.perf_counter()
            if begun <= answered < end:
                times_ms.setdefault(number, []).append(1000 * (answered - sent))
            sent = answered
            at = (at + 1) % len(share)

    size = len(calls) // concurrency
    await asyncio.gather(*(caller(calls[size * n : size * (n + 1)]) for n in range(concurrency)))
    kinds = {}
    for number, times in times_ms.items():
        times.sort()
        kinds[number] = [len(times), *(times[len(times) * per_mille // 1000] for per_mille in (500, 990, 999))]
    return {
        "all": answers,
        "failed": len(wrong),
        "failure": " ".join(wrong[:1]),
        "seconds": end - begun,
        "kinds": kinds,
    }


async def main(path: str, system: str, calls: str, seconds: str, begin: str, *ports: str) -> None:
    with open(path, encoding="utf-8") as file:
        prepared = [(*one, value.encode(), limit) for *one, value, limit in json.load(file)]
    client: Any
    if system == "redis":
        from redis.asyncio import Redis

        client = Redis(port=int(ports[0]), max_connections=int(calls))
        client.put = client.set
    else:
        from vaultdb import AsyncClient

        client = AsyncClient([f"127.0.0.1:{port}" for port in ports])
    async with client:
        print(json.dumps(await _play(client, prepared, int(calls), float(seconds), float(begin))))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
