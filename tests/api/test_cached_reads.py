"""The fast paths for cached reads: pipelines of GETs on the Redis port, and HTTP reads from the request cache."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from tests.api.conversation import HttpClient, turns
from tests.api.resp.wire import encoded, replies_of
from tests.api.served_node import ServedNode, with_ports
from tests.time_slices import expire_after
from vaultdb.api.auth import authenticator, rate_limits
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.results import ReadValues
from vaultdb.api.resp.pipeline import KEYS_MAX
from vaultdb.errors import Unavailable
from vaultdb.kv import commands

GETS = [("GET", "a/1"), ("GET", "a/2")]
VALUES = [b"1", b"2"]


def fill_cache(ports: ServedNode) -> None:
    """Store three keys, and answer every read from the cache. The node stays in contact with its leader."""
    ports.backends.write(commands.put([(b"a/1", b"1"), (b"a/2", b"2"), (b"b", b"3")]))
    backends = ports.backends

    def read_cached(keys: Sequence[bytes], level: ConsistencyLevel) -> ReadValues:
        data, age_ms = backends.data, 0 if level.needs_consensus else None
        return ReadValues([data.get(key) for key in keys], backends.revision, backends.applied_index, age_ms)

    ports.read_cached = read_cached


async def status_of(http: HttpClient, key: str = "a/1") -> int:
    return (await http.ask("GET", f"/key/{key}"))[0]


def test_cached_reads_need_the_right_to_each_key() -> None:
    """Planted bug: either fast path reads from the unrestricted node."""

    async def scenario(ports: ServedNode) -> None:
        fill_cache(ports)
        await ports.create("desk", read=["a/"])
        http, redis = ports.http("desk"), await ports.redis("desk")
        assert [await status_of(http, key) for key in ("a/1", "a/2", "b", "a/3")] == [200, 200, 403, 404]
        first, forbidden, last = await redis.ask(GETS[0], ("GET", "b"), GETS[1])
        assert ([first, last], forbidden[:7]) == (VALUES, "-NOPERM")

    with_ports(scenario)


@pytest.mark.sources
@pytest.mark.parametrize("is_revoked", [True, False], ids=["revoked", "expired"])
def test_cached_reads_end_with_the_token(is_revoked: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bugs: GETs do not check that the cached tokens are current; HTTP serves a read without a principal."""

    async def scenario(ports: ServedNode) -> None:
        fill_cache(ports)
        await ports.create("desk", read=["a/"], ttl_ms=86_400_000)
        http, redis = ports.http("desk"), await ports.redis("desk")
        assert [await status_of(http) for _ in range(2)] == [200, 200]
        assert await redis.ask(*GETS) == VALUES
        if is_revoked:
            await ports.root.revoke_token("desk")
        else:
            monkeypatch.setattr(authenticator, "wall_ms", lambda: 2**62)
        assert [reply[:7] for reply in await redis.ask(*GETS)] == ["-NOAUTH"] * 2
        assert await status_of(http) == 401

    with_ports(scenario)


@pytest.mark.sources
def test_cached_reads_count_against_the_limits_of_their_token(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bugs: a cached HTTP read skips the login of a new connection; a pipeline is charged as one read."""
    monkeypatch.setattr(rate_limits, "monotonic_ns", lambda: 0)

    async def scenario(ports: ServedNode) -> None:
        fill_cache(ports)
        await ports.create("desk")
        await ports.limit("desk", connections=2, reads=5)
        http, redis = ports.http("desk"), await ports.redis("desk")
        assert await status_of(http) == 200
        status, problem = await ports.http("desk").ask("GET", "/key/a/1")
        assert (status, problem.get("limit")) == (429, "connections")
        assert await redis.ask(*GETS) == VALUES
        assert [await status_of(http) for _ in range(3)] == [200, 200, 429]
        assert [reply[:9] for reply in await redis.ask(*GETS)] == ["-TRYAGAIN"] * 2

    with_ports(scenario)


def test_each_cached_read_is_counted_once() -> None:
    """Planted bugs: a pipeline counts as one request; a missing key is also passed to `HttpHandler.handle`."""

    async def scenario(ports: ServedNode) -> None:
        fill_cache(ports)
        http, redis = ports.http(user_agent="web"), await ports.redis()
        await redis.ask(("CLIENT", "SETNAME", "feed"))
        assert await redis.ask(*GETS, ("GET", "none")) == [*VALUES, None]
        assert [await status_of(http, key) for key in ("a/1", "a/1", "a/2", "none")] == [200, 200, 200, 404]
        assert (ports.counters.redis.answered, ports.counters.http.answered) == (4, 4)
        assert {name: row["requests"] for name, row in ports.last_second().items()} == {"feed": 4, "web": 4}

    with_ports(scenario, has_tokens=False)


def test_cached_gets_follow_the_state_of_the_session() -> None:
    """Planted bugs: the nulls are always those of RESP2; the fast path is used within MULTI."""

    async def scenario(ports: ServedNode) -> None:
        fill_cache(ports)
        redis = await ports.redis()
        await redis.ask(("MULTI",))
        assert await redis.ask(*GETS) == [b"QUEUED"] * 2
        await redis.ask(("DISCARD",), ("HELLO", 3))
        await redis.ask(GETS[0], ("GET", "none"))
        assert redis.client.received == b"$1\r\n1\r\n_\r\n"

    with_ports(scenario, has_tokens=False)


def test_cached_gets_yield_to_other_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the fast path does not check the time slice."""
    expire_after(monkeypatch, 4)

    async def scenario(ports: ServedNode) -> None:
        fill_cache(ports)
        redis = await ports.redis()
        await redis.ask(("PING",))
        redis.client.received = b""
        for _ in range(20):
            redis.protocol.data_received(encoded(*GETS[0]) * KEYS_MAX)
        assert len(replies_of(redis.client.received)) == 3 * KEYS_MAX
        await turns()
        assert replies_of(redis.client.received) == [b"1"] * 20 * KEYS_MAX

    with_ports(scenario, has_tokens=False)


def test_short_pipelines_of_cached_gets_do_not_wait_for_a_time_slice(monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches: on a busy node, they left the fast path, which cost a third of the throughput."""
    expire_after(monkeypatch, 1)

    async def scenario(ports: ServedNode) -> None:
        fill_cache(ports)
        redis = await ports.redis()
        await redis.ask(("PING",))
        redis.client.received = b""
        redis.protocol.data_received(encoded(*GETS[0]) * 16)
        assert replies_of(redis.client.received) == [b"1"] * 16

    with_ports(scenario, has_tokens=False)


def test_gets_that_miss_the_cache_each_get_the_error_in_their_place() -> None:
    """Planted bug: only the first GET is queued while the read is in flight."""

    async def scenario(ports: ServedNode) -> None:
        redis = await ports.redis()
        await redis.ask(("PING",))
        ports.is_paused, ports.refusal = True, Unavailable("no leader")
        assert await redis.ask(*GETS) == await redis.ask(("PING",)) == []
        ports.release()
        first, second, *others = replies_of(redis.client.received)
        assert ("no leader" in first, second, others) == (True, first, [b"PONG"])

    with_ports(scenario, has_tokens=False)
