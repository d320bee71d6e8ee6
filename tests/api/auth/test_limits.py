"""The limits of tokens and roles, over both protocols."""

from __future__ import annotations

from typing import Any

import pytest

from tests.api.conversation import encode_request, turns
from tests.api.served_node import ServedNode, with_ports
from vaultdb import limits
from vaultdb.api.auth import rate_limits
from vaultdb.api.model.token_requests import RoleSpec
from vaultdb.errors import BadRequest, ChangeRefused, NotFound
from vaultdb.runtime.clock import NS_PER_S

pytestmark = pytest.mark.sources

PUT_AND_GETS = {"operations": [{"put": "new", "value": "1"}, {"get": "a"}, {"get": "b"}]}


@pytest.fixture(autouse=True)
def now_s(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The clock of the rate limiters, which advances only when the test sets it."""
    now = [0.0]
    monkeypatch.setattr(rate_limits, "monotonic_ns", lambda: int(now[0] * NS_PER_S))
    return now


def refused(replies: list[Any]) -> list[bool]:
    return ["TRYAGAIN" in str(reply) for reply in replies]


def test_both_protocols_share_one_allowance(now_s: list[float]) -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        await ports.create("other")
        http, redis = ports.http("desk"), await ports.redis("desk")
        await ports.limit("desk", writes=2)
        now_s[0] = 100  # An idle token saves up no more than one second's allowance.
        assert (await http.ask("PUT", "/key/a", "1"))[0] == 200
        assert await redis.ask(("SET", "a", 2)) == [b"OK"]
        status, problem = await http.ask("PUT", "/key/a", "3")
        assert (status, problem["code"], problem["limit"], problem["outcome"]) == (429, "busy", "writes", "rejected")
        assert b"\r\nretry-after: 1\r\n" in http.client.received
        writes = [("SET", "a", 3), ("APPEND", "a", 3), ("PUBLISH", "a", 3), ("VAULT.BATCH", "PUT", "a", 3)]
        assert refused(await redis.ask(*writes)) == [True] * 4
        assert refused(await redis.ask(("MULTI",), ("SET", "a", 3), ("EXEC",))) == [False, False, True]
        assert await redis.ask(("GET", "a"), ("VAULT.TXN", "THEN", "GET", "a")) == [b"2", [5, 1, [b"2", 5]]]
        assert (await ports.http("other").ask("PUT", "/key/b", "1"))[0] == 200
        assert ports.last_second()["desk"]["refused"] == 6
        now_s[0] += 0.5
        assert await redis.ask(("MSET", *[part for n in range(11) for part in (f"k{n}", 1)])) == [b"OK"]
        assert (await http.ask("PUT", "/key/a", "3"))[0] == 429
        assert b"\r\nretry-after: 6\r\n" in http.client.received, "each key counts"
        await ports.limit("desk", writes=None, written_bytes=100)
        assert [(await http.ask("PUT", "/key/a", "x" * 60))[0] for _ in range(3)] == [200, 200, 429]

    with_ports(scenario)


def test_a_rate_limited_connection_is_paused_and_others_are_not() -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        await ports.limit("desk", writes=0)
        redis, other = await ports.redis("desk"), await ports.redis("desk")
        assert refused(await redis.ask(("SET", "a", 1), ("SET", "a", 2), ("GET", "a"))) == [True, True, False]
        assert await other.ask(("GET", "a")) == [None]
        assert (redis.client.is_read, other.client.is_read) == (False, True)
        assert await ports.http("desk").ask("PUT", "/key/a", "1") == (0, None)
        assert (await ports.http("desk").ask("GET", "/key/a"))[0] == 404
        assert ports.last_second()["desk"]["refused"] == 3
        http = ports.http("desk")
        http.send(encode_request("PUT /key/a", http.headers, b"1") * 3)
        await turns()
        assert http.client.statuses == [429, 429], "only the last request of a pipeline is delayed"

    with_ports(scenario, throttle_ms=3_600_000)


def test_a_connection_is_served_again_after_a_pause() -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        await ports.limit("desk", writes=0)
        redis = await ports.redis("desk")
        assert refused(await redis.ask(("SET", "a", 1))) == [True]
        assert redis.client.is_read
        assert (await ports.http("desk").ask("PUT", "/key/a", "1"))[0] == 429

    with_ports(scenario, throttle_ms=0)


def test_cached_reads_and_the_rows_of_scans_are_limited(now_s: list[float]) -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        await ports.limit("desk", reads=2)
        redis = await ports.redis("desk")
        await redis.ask(("MSET", *[part for n in range(9) for part in (f"k{n}", 1)]), ("SELECT", 2))
        ports.cache = {b"a": b"1"}
        assert [refused(await redis.ask(("GET", "a"))) for _ in range(3)] == [[False], [False], [True]]
        assert (await ports.http("desk").ask("GET", "/key/a?consistency=stale"))[0] == 429
        now_s[0] += 1
        assert refused(await redis.ask(("VAULT.SCAN", "stale"), ("VAULT.SCAN", "stale"))) == [False, True]
        now_s[0] += 1
        _, page = await ports.http("desk").ask("GET", "/keys?consistency=stale")
        assert str(page).count("'key'") == 2, "a page holds at most one second's quota"

    with_ports(scenario)


def test_getting_the_last_number_of_a_tape_counts_as_a_read() -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        await ports.limit("desk", reads=1, writes=0)
        redis, last = await ports.redis("desk"), ("VAULT.TXN", "THEN", "LAST", "trades/")
        assert [refused(await redis.ask(last)) for _ in range(2)] == [[False], [True]]

    with_ports(scenario)


def test_a_request_is_refused_as_a_whole_or_not_at_all(now_s: list[float]) -> None:
    """Promise: a request is never partly rejected. Clients, including released versions, resend a whole batch if one
    operation is rejected, and finally report that it was not executed. Planted bugs: the gets are rejected after the
    put has run; the second part of a large read is rejected.
    """

    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        await ports.limit("desk", reads=0)
        http, redis = ports.http("desk"), await ports.redis("desk")
        assert (await http.ask("POST", "/batch", PUT_AND_GETS))[0] == 429
        await ports.limit("desk", reads=1, writes=0)
        assert (await http.ask("POST", "/batch", PUT_AND_GETS))[0] == 429
        assert b"new" not in ports.backends.data
        await ports.limit("desk", writes=1)
        _, document = await http.ask("POST", "/batch", PUT_AND_GETS)
        assert [result["status"] for result in document["results"]] == [200, 404, 404]
        now_s[0] += 10
        assert await redis.ask(("EXISTS", *map(str, range(2_001)))) == [0]

    with_ports(scenario)


def test_a_refusal_is_not_stored_as_the_result_of_a_write() -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        redis, write = await ports.redis("desk"), ("VAULT.IDEMPOTENT", "once", "APPEND", "a", "x")
        for limit, is_refused in ((0, True), (None, False), (0, True), (None, False)):
            await ports.limit("desk", writes=limit)
            replies = await redis.ask(write)
            assert refused(replies) == [True] if is_refused else replies == [1]

    with_ports(scenario)


def test_keepalives_are_exempt_from_all_limits() -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        http, redis = ports.http("desk"), await ports.redis("desk")
        lease = (await http.ask("POST", "/lease", {"ttl_ms": 60_000}))[1]["lease"]
        session = (await http.ask("POST", "/session", {"ttl_ms": 60_000}))[1]["session"]
        await ports.limit("desk", reads=0, writes=0, written_bytes=0, connections=0)
        pipeline = [("VAULT.LEASE", "KEEP", lease), ("SET", "a", 1), ("VAULT.SESSION", "KEEP", session)]
        assert refused(await redis.ask(*pipeline)) == [False, True, False]
        for path in (f"/lease/{lease}", f"/session/{session}"):
            assert (await ports.http("desk").ask("POST", f"{path}/keepalive"))[0] == 200
            assert (await http.ask("DELETE", path))[0] == 200
        assert (await http.ask("POST", "/lease", {"ttl_ms": 60_000}))[0] == 429

    with_ports(scenario)


def test_connections_of_both_protocols_share_one_limit() -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        await ports.limit("desk", connections=2)
        login = ("AUTH", ports.secrets["desk"])
        first, late = await ports.redis("desk"), await ports.redis()
        assert await first.ask(login) == [b"OK"], "a connection counts once"
        with ports.http("desk") as second:
            assert (await second.ask("PUT", "/key/a", "1"))[0] == 200
            third = ports.http("desk")
            status, problem = await third.ask("PUT", "/key/a", "1")
            assert (status, problem["limit"], third.client.is_closed) == (429, "connections", True)
            assert refused(await late.ask(login, ("GET", "a"))) == [True, True]
        assert await late.ask(login, ("GET", "a")) == [b"OK", b"1"]
        await first.ask(("RESET",))
        assert (await ports.http("desk").ask("GET", "/key/a"))[0] == 200

    with_ports(scenario)


def test_a_token_has_the_limits_of_its_role_unless_it_has_its_own() -> None:
    """Promise: changing a token's limits keeps its principal valid. Otherwise its watches would end."""

    async def scenario(ports: ServedNode) -> None:
        await ports.root.set_role("trader", RoleSpec(write=[""]))
        await ports.create("ann", role="trader")
        await ports.enter(ports.secrets["ann"])
        principal = ports.authenticator.authenticate_token(ports.secrets["ann"].encode(), "")
        await ports.limit("trader", is_role=True, reads=5, writes=0)
        assert list((await ports.limit("ann", reads=7)).values()) == [7, 0, None, None]
        assert (await ports.http("ann").ask("PUT", "/key/a", "1"))[0] == 429
        assert ports.authenticator.is_current(principal)
        await ports.root.set_role("trader", RoleSpec(write=["a"]))
        assert (await ports.http("ann").ask("PUT", "/key/a", "1"))[0] == 429
        await ports.limit("trader", is_role=True, writes=None)
        assert (await ports.http("ann").ask("PUT", "/key/a", "1"))[0] == 200
        assert list((await ports.limit("ann", reads=None)).values()) == [5, None, None, None]
        assert [row["token"] for row in (await ports.http("root").ask("GET", "/load"))[1]["limits"]] == ["ann"]

    with_ports(scenario)


def test_limits_are_checked_and_wait_for_the_upgrade(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: no limits are stored until the cluster is upgraded, because a node of an earlier release would ignore
    and discard them.
    """

    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        for wrong in ({"writes": -1}, {"writes": 1.5}, {"writes": True}, {"writes": "1"}, {"write": 1}):
            with pytest.raises(BadRequest, match="write"):
                await ports.limit("desk", **wrong)
        with pytest.raises(BadRequest, match="root token"):
            await ports.limit("root", writes=1)
        for is_role in (False, True):
            with pytest.raises(NotFound):
                await ports.limit("nobody", is_role=is_role, writes=1)
        monkeypatch.setattr(ServedNode, "commands_in_use", 4)
        with pytest.raises(ChangeRefused, match="vaultdb cluster upgrade"):
            await ports.limit("desk", writes=1)
        assert b"limits" not in ports.backends.data[limits.TOKENS_KEY][0]

    with_ports(scenario)
