"""Discovers the primaries of a Redis Cluster. An import must scan all of them, because each lists only the keys of its
own slots.
"""

from __future__ import annotations

from collections.abc import Iterator

import hiredis

from vaultdb.errors import Unavailable
from vaultdb.files.redis_client import RedisAddress, RedisClient

_SLOTS = 16_384


def primaries(client: RedisClient) -> list[RedisAddress]:
    """Return the sorted addresses of all primaries, or just that of `client` if it is a standalone server. Raises
    Unavailable if some keys would be missed.
    """
    (slots,) = client.pipeline([["CLUSTER", "SLOTS"]])
    if isinstance(slots, hiredis.ReplyError):
        (greeting,) = client.pipeline([["HELLO"]])  # always permitted, but unknown before Redis 6
        if isinstance(greeting, list) and _mode(greeting) == b"cluster":
            raise Unavailable(
                f"{client.address} belongs to a Redis Cluster, but the request to list its nodes failed: {slots}"
            )
        return [client.address]
    covered = sum(last - first + 1 for first, last, *_ in slots)
    if covered < _SLOTS:
        raise Unavailable(
            f"the Redis Cluster serves only {covered:,} of its {_SLOTS:,} hash slots; repair it before importing"
        )
    return sorted(set(_addresses(client.address, slots)))


def _addresses(queried: RedisAddress, slots: list[list[object]]) -> Iterator[RedisAddress]:
    """Yield the primary of each slot range. If a node reports no host, that of the queried node is used."""
    for _, _, primary, *_ in slots:
        assert isinstance(primary, list)
        host = (primary[0] or b"").decode()
        yield queried._replace(host=queried.host if host in ("", "?") else host, port=primary[1])


def _mode(greeting: list[object]) -> object:
    return dict(zip(greeting[::2], greeting[1::2], strict=True)).get(b"mode")
