"""Counting by client, the list of slow requests, and the Redis commands about other clients."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from tests.api.conversation import turns
from tests.api.node import SLOW_MS
from tests.api.served_node import ServedNode, with_ports
from vaultdb import limits
from vaultdb.api.gateway import stages
from vaultdb.api.http import fast_path, handler
from vaultdb.api.load.clients import OTHER_TOKENS, ClientTable
from vaultdb.api.resp import dispatcher
from vaultdb.api.status import metrics
from vaultdb.errors import BadRequest, Busy, Unavailable, Unknown, VaultError
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

COUNTED = ("requests", "write_requests", "errors", "refused")


@pytest.mark.parametrize("error", [None, Unavailable("x"), Busy("x"), Unknown("x"), BadRequest("x")], ids=repr)
def test_both_protocols_count_alike(error: VaultError | None) -> None:
    """Planted bugs: a Redis error counts as done; a batch whose operations all fail counts as done."""

    async def scenario(ports: ServedNode) -> None:
        http, redis = ports.http(user_agent="web/1.0 (Linux)"), await ports.redis()
        await redis.ask(("CLIENT", "SETNAME", "feed"))
        ports.refusal = error
        for _ in range(2):  # The second time, the request cache and the fast paths are used.
            await http.ask("PUT", "/key/a", "1")
            await http.ask("GET", "/key/a")
            await redis.ask(("SET", "a", 1))
            await redis.ask(("GET", "a"))
        await http.ask("POST", "/batch", {"operations": [{"put": "a", "value": "1"}]})
        await redis.ask(("VAULT.BATCH", "PUT", "a", 1))
        ports.counters.redis.done -= 1
        assert ports.counters.redis == ports.counters.http
        assert ports.counters.redis.answered == 5
        assert ports.counters.redis.unserved == (5 if isinstance(error, Unavailable | Busy) else 0)
        rows = ports.last_second()
        rows["feed"]["requests"] -= 1
        failed = {type(None): [0, 0], Unknown: [5, 0], BadRequest: [4, 0]}.get(type(error), [0, 5])
        assert (
            [rows["feed"][name] for name in COUNTED] == [rows["web/1.0"][name] for name in COUNTED] == [5, 3, *failed]
        )

    with_ports(scenario, has_tokens=False)


def test_a_token_is_one_client_on_all_its_connections() -> None:
    """Promise: a token's counts include bytes that arrive before it is known, and connections that have closed."""

    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        with ports.http("desk") as http:
            await http.ask("PUT", "/key/a", "x" * 10_000)
            assert (await http.ask("GET", "/key/none"))[0] == 404
        redis = await ports.redis("desk")
        await redis.ask(("GET", "a"), ("GET", "a"), ("INCR", "a"), ("PING",))
        ((name, row),) = ports.last_second().items()
        assert (name, row["connections"], [row[name] for name in COUNTED]) == ("desk", 1, [7, 2, 1, 0])
        assert (row["received_bytes"] // 1_000, row["sent_bytes"] // 1_000) == (10, 20)
        text = b"".join(metrics.exposition({"api": {"tokens": ports.counters.load.clients.token_totals()}}))
        assert b'vaultdb_token_requests_total{token="desk"} 7.0' in text
        for _ in range(limits.LOAD_WINDOW_S):
            rows = ports.last_second()
        assert rows["desk"]["requests"] == 0

    with_ports(scenario)


def test_a_failure_counts_after_the_client_has_given_up() -> None:
    async def scenario(ports: ServedNode) -> None:
        redis = await ports.redis()
        ports.is_paused, ports.refusal = True, Unavailable("no leader")
        await redis.ask(("SET", "a", 1))
        redis.protocol.connection_lost(None)
        ports.release()
        await turns()
        assert (ports.counters.redis.unserved, ports.last_second()[None]["refused"]) == (1, 1)

    with_ports(scenario, has_tokens=False)


def test_clients_and_labels_are_bounded() -> None:
    """Promise: every request is counted, and a client that floods an open connection is listed even if the table is
    full.
    """
    table = ClientTable()
    for number in range(limits.LOAD_CLIENTS_MAX + 500):
        table.connect(f"address{number}").received_bytes = 1
    for connection in table.open:
        connection.requests = 1
    flood = table.connect("flood")
    flood.requests = flood.received_bytes = 9_999
    table.end_second(0)
    assert [(row["address"], row["requests_per_s"]) for row in table.busiest(1)[:2]] == [("flood", 9_999), (None, 501)]
    assert len(table.busiest(1)) == limits.LOAD_CLIENT_ROWS_MAX

    def use(token: str) -> None:
        connection = table.connect("")
        connection.log_in(token, None)
        connection.requests = 1
        connection.close()

    for number in range(limits.TOKEN_LABELS_MAX + 3):
        use(f"token{number}")
    table.end_second(0)
    totals = table.token_totals()
    assert (len(totals), totals[OTHER_TOKENS]["requests_total"]) == (limits.TOKEN_LABELS_MAX + 1, 3)
    use("later")
    table.end_second(4_000 * NS_PER_S)
    assert (set(table.token_totals()), table.token_connections) == ({"later", OTHER_TOKENS}, {})


@pytest.mark.sources
def test_slow_requests_name_keys_only_to_those_who_may_read_them(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bugs: a key appears in the log; a token sees a key that it may not read; SLOWLOG shows another token's
    requests.
    """
    now_ns = [1 << 62]  # ahead of the gateway's real clock, whose times the timers then ignore
    for module in (handler, fast_path, stages, dispatcher):
        monkeypatch.setattr(module, "monotonic_ns", lambda: now_ns[0])

    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        await ports.create("other")
        await ports.create("watcher", read=["open/"], may=["metrics"])
        http, redis, reader = ports.http("desk"), await ports.redis("desk"), await ports.redis("desk")
        await redis.ask(("SET", "quick", 1))
        await redis.ask(("PING",))  # This node makes the tokens reload after every write.
        await http.ask("GET", "/key/quick")  # Once its token is cached, the PUT finishes first, on the fast path.
        ports.is_paused = True
        with capture_logs() as lines:
            await http.ask("PUT", "/key/open/%C3%A4", "secret")
            await redis.ask(("VAULT.IDEMPOTENT", "once", "SET", "secret/a", "secret"))
            await reader.ask(("GET", "secret/b"))
            now_ns[0] += SLOW_MS * NS_PER_MS
            ports.is_paused = False
            ports.release()
            await turns()
        assert [line["route"] for line in lines] == ["PUT /key/<key>", "SET", "GET"]
        assert "secret" not in str(lines)
        for token, keys in (("root", ["secret/b", "secret/a", "open/ä"]), ("watcher", [None, None, "open/ä"])):
            _, report = await ports.http(token).ask("GET", "/load")
            assert [(row["key"], row["token"]) for row in report["slow"]] == [(key, "desk") for key in keys]
        watcher, other, root = [await ports.redis(token) for token in ("watcher", "other", "root")]
        (listed,) = await watcher.ask(("SLOWLOG", "GET"))
        assert [entry[3] for entry in listed] == [[b"GET"], [b"SET"], [b"PUT", b"/key/<key>", "open/ä".encode()]]
        ((entry,),) = await redis.ask(("SLOWLOG", "GET", 1))
        assert (entry[0], entry[2], entry[3]) == (2, SLOW_MS * 1_000, [b"GET", b"secret/b"])
        assert await other.ask(("SLOWLOG", "LEN"), ("SLOWLOG", "GET", -1)) == [0, []]
        assert "NOPERM" in str(await watcher.ask(("SLOWLOG", "RESET")))
        assert await root.ask(("SLOWLOG", "LEN"), ("SLOWLOG", "RESET"), ("SLOWLOG", "LEN")) == [3, b"OK", 0]

    with_ports(scenario)


def test_client_kill_needs_a_right_for_other_tokens() -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("desk")
        await ports.create("other")
        first, second, third, other, root = [await ports.redis(name) for name in ["desk"] * 3 + ["other", "root"]]
        assert await other.ask(("CLIENT", "KILL", "USER", "desk"), ("CLIENT", "KILL", "TYPE", "normal")) == [0, 0]
        assert await first.ask(("CLIENT", "KILL", "ID", 2, "USER", "desk"), ("CLIENT", "KILL", "ID", 2)) == [1, 0]
        assert [one.client.is_closed for one in (first, second, third)] == [False, True, False]
        assert await root.ask(("CLIENT", "KILL", "TYPE", "pubsub"), ("CLIENT", "KILL", "MAXAGE", 10**6)) == [0, 0]
        assert await root.ask(("CLIENT", "KILL", "user", "desk")) == [2]
        for arguments, message in (
            (("10.0.0.1:1",), "No such client"),
            (("ID", 0), "greater than 0"),
            (("TYPE", "x"), "Unknown client type"),
            (("SKIPME", "maybe"), "syntax error"),
            (("ID", 1, "USER"), "syntax error"),
        ):
            assert message in str(await root.ask(("CLIENT", "KILL", *arguments)))
        assert await other.ask(("CLIENT", "KILL", "USER", "other", "SKIPME", "no"), ("PING",)) == [1]
        assert (other.client.is_closed, root.client.is_closed) == (True, False)

    with_ports(scenario)
