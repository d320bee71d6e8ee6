"""The fast path and Flask give the same responses to the same requests, and leave the same data and counters."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable
from typing import Any, NamedTuple
from unittest import mock

import pytest

from tests.api.conversation import encode_request, turns, until
from tests.api.node import close_nodes
from tests.api.served_node import ROOT, ServedNode
from vaultdb import limits
from vaultdb.api.http.app import default_app
from vaultdb.api.http.fast_path import FastPathHandler
from vaultdb.api.http.handler import HttpHandler
from vaultdb.api.model.token_requests import LimitsSpec, TokenSpec
from vaultdb.errors import Unavailable, Unknown
from vaultdb.kv import commands
from vaultdb.kv.waiting.turns import CLIENT_INSTANCE, hash_held_keys
from vaultdb.net import tokens

WRITE_QUERIES = ["ttl_ms=5000", "lease=7", "lease=8", "ack=queued"]
ROUTES: dict[str, tuple[list[str], list[bytes]]] = {
    "PUT /key/{}": (WRITE_QUERIES, [b"1", b"2", b"", b"\xff", 'é"\n'.encode()]),
    "GET /key/{}": (["consistency=stale", "consistency=session&min_revision=1", "revision=2"], [b""]),
    "POST /key/{}/increment": (["by=1"], [b"", b'{"by": 5}', b'{"by": 5, "max": 3}', b'{"by": "0.5"}']),
    "DELETE /key/{}": (["ack=queued"], [b""]),
    "POST /key": (WRITE_QUERIES, [b'{"a": "3"}', b'{"a": "4", "b": "x"}', b'{"a": "1", "a": "2"}']),
    "POST /append?prefix={}": (["ttl_ms=5000"], [b"fill", b"\xff"]),
    "POST /txn": (
        ["ack=queued"],
        [
            b'{"compare": [{"key": "a", "value": "1"}], "then": [{"delete": "a"}], "else": [{"get": "a"}]}',
            b'{"then": [{"put": "b", "value": "5"}]}',
        ],
    ),
    "POST /batch": (
        ["consistency=stale"],
        [b'{"operations": [{"put": "a", "value": "6"}]}', b'{"operations": [{"get": "a"}, {"delete": "b"}]}'],
    ),
}
"""Some queries and bodies for each route of the fast path. A request with the first body and no query succeeds."""
ODD_ROUTES = [
    "POST /key/{}",
    "PATCH /key/{}",
    "OPTIONS /key/{}",
    "GET //key/{}",
    "PUT /%6bey/{}",
    "POST /txn/{}/increment",
    "POST /key/{}%2Fincrement",
    "GET /key",
]
KEYS = ["a", "b", "a/leased", "a/binary", "a/missing"]
ODD_KEYS = [
    "",
    "/",
    "/a",
    "a//",
    "a/../b",
    "increment",
    "a/increment",
    "%61",
    "a%2Fb",
    "%",
    "%00",
    "a%0A",
    "%FF",
    "%C3%A9",
    'a"\\',
    "a+b",
    "a#b",
]
ODD_KEYS += ["a" * limits.KEY_BYTES_MAX, "a" * (limits.KEY_BYTES_MAX + 1)]
ODD_QUERIES = ["x=1", "ttl_ms=0", "ttl_ms=1&ttl_ms=2", "ttl_ms=5&lease=7", "consistency=", "&", "%FF"]
HEADERS = [
    *((name, value) for name in ("If-Match", "If-None-Match") for value in ('"9", "1"', "*", '"1"', "1")),
    *(("Accept", value) for value in ("application/octet-stream", "application/json", "text/html")),
    *(("Idempotency-Key", value) for value in ("first", "second", "")),
    *(("Content-Type", value) for value in ("application/json", "multipart/form-data", "")),
    ("If_Match", '"9"'),
    ("Vaultdb-Session", "01"),
    ("X-Request-Id", "order-17"),
    ("Origin", "https://other.example"),
    ("Content-Encoding", "gzip"),
    ("Transfer-Encoding", "chunked"),
    ("Content-Length", str(limits.HTTP_BODY_BYTES_MAX + 1)),
    ("Expect", "100-continue"),
    ("Connection", "close"),
]


class Step(NamedTuple):
    parts: tuple[bytes, ...]
    condition: str
    """The state of the node when the request arrives."""


def mostly(rng: random.Random, usual: list[Any], other: list[Any]) -> Any:
    return rng.choice(usual if rng.random() < 0.75 else other)


def similar_requests(rng: random.Random) -> list[Step]:
    """Requests that differ only in their keys and bodies, as those that the request cache recognizes do."""
    route = mostly(rng, [*ROUTES, "GET /key/{}", "GET /key/{}"], [*ROUTES, *ODD_ROUTES])
    queries, bodies = ROUTES.get(route, ([], [b""]))
    if query := mostly(rng, ["", "", "", *queries], [*queries * 3, *ODD_QUERIES]):
        route += ("&" if "?" in route else "?") + query
    headers = dict(rng.sample(HEADERS, rng.randint(0, 2)))
    if token := mostly(rng, [ROOT, "desk"], ["limited", "unknown", ""]):
        headers["Authorization"] = f"Bearer {token}"
    steps = []
    for _ in range(rng.randint(2, 4)):
        body = mostly(rng, bodies, [*bodies, b"", b"{", b'{"x": 1}'])
        data = encode_request(route.format(mostly(rng, KEYS, ODD_KEYS)), headers, body)
        split = mostly(rng, [0], [7, -1, -len(body)])
        condition = mostly(rng, ["normal", "cached"], ["no leader", "timeout", "tokens changed"])
        steps.append(Step((data[:split], data[split:]) if split else (data,), condition))
    return steps


async def observe(kind: type[HttpHandler], steps: Iterable[Step], has_tokens: bool) -> list[object]:
    node = ServedNode(default_app(), kind, has_tokens=has_tokens)
    node.backends.write(commands.put([(b"a", b"1"), (b"b", b"x"), (b"a/binary", b"\xff")]))
    node.backends.write(commands.lease_grant(7, 60_000))
    node.backends.write(commands.put([(b"a/leased", b"1")], lease=7))
    for name in ("desk", "limited"):
        with mock.patch.object(tokens, "generate", return_value=name):
            await node.root.create_token(TokenSpec(name=name, read=["a"], write=["a"]))
    await node.root.limit_token("limited", LimitsSpec(reads=0, writes=0))
    seen: list[object] = []
    for parts, condition in steps:
        node.refusal = node.error_after_write = node.cache = None
        await node.authenticator.refresh()
        if condition == "tokens changed":
            await node.root.limit_token("desk", LimitsSpec())
        elif condition == "cached":
            node.cache = {b"a": b"1", b"b": 'é"'.encode(), b"a/binary": b"\xff"}
        elif condition == "no leader":
            node.refusal = Unavailable("there is no leader")
        elif condition == "timeout":
            node.error_after_write = Unknown("the write timed out")
        reply = await node.exchange(*parts)
        reply.headers.pop("date", None)
        seen.append((parts, reply))
    data = {key: value for key, value in node.backends.data.items() if key != limits.TOKENS_KEY}
    return [*seen, data, node.authors, node.levels, node.counters.http]


def check_both_ways(groups: list[list[Step]], has_tokens: bool) -> None:
    steps = [step for group in groups for step in group]
    try:
        with mock.patch.object(limits, "THROTTLE_MS", 0):
            fast, slow = (asyncio.run(observe(kind, steps, has_tokens)) for kind in (FastPathHandler, HttpHandler))
    finally:
        close_nodes()
    for on_fast_path, in_flask in zip(fast, slow, strict=True):
        assert on_fast_path == in_flask


@pytest.mark.repeats("seed", quick=8)
@pytest.mark.parametrize("seed", range(200))
def test_both_ways_respond_alike(seed: int) -> None:
    """There are at most 20 requests, so that failed logins are never throttled, which depends on the time."""
    rng = random.Random(seed)
    check_both_ways([similar_requests(rng) for _ in range(5)], has_tokens=seed % 2 == 0)


@pytest.mark.repeats("route", quick=2)
@pytest.mark.parametrize("route", ROUTES)
def test_both_ways_treat_each_header_alike(route: str) -> None:
    """Random requests seldom combine a header with a key and a token for which it matters."""
    _, bodies = ROUTES[route]
    requests = [
        encode_request(route.format(key), {name: value, "Authorization": f"Bearer {token}"}, bodies[0])
        for name, value in HEADERS
        for token in (ROOT, "desk")
        for key in ("a", "a/leased")
    ]
    check_both_ways([[Step((request,), "normal") for request in requests]], has_tokens=True)


async def observe_run(kind: type[HttpHandler]) -> list[object]:
    node = ServedNode(default_app(), kind)
    await node.create("desk", read=["a"], write=["a"])
    await node.create("limited")
    await node.limit("limited", writes=0)
    puts: list[tuple[str, str, dict[str, str], bytes, int]] = [
        ("PUT /key/a/held", "desk", {}, b"1", 200),
        ("PUT /key/a/1", "desk", {}, b"2", 200),
        ("PUT /key/b", "desk", {}, b"3", 403),
        ("PUT /key/a/2", "limited", {}, b"4", 429),
        ("PUT /key/a/1", "root", {}, b"5", 200),
        ("PUT /key/a/3?ack=queued", "root", {}, b"6", 202),
        ("PUT /key/a/4?lease=8", "root", {}, b"7", 404),
        ("PUT /key/a/5", "root", {"Idempotency-Key": "once"}, b"8", 200),
        ("PUT /key/a/6", "root", {}, limits.COLLECTION_MARKER, 400),
        ("POST /key", "desk", {}, b'{"a/7": "9"}', 200),
    ]
    clients, seen = [node.http(token) for _, token, *_ in puts], list[object]()
    for hold in (1, 2, 3):  # Later rounds use the request cache.
        for secret in node.secrets.values():
            await node.enter(secret)
        node.gate.on_notice(0, [[(CLIENT_INSTANCE, hold, 1_000_000, hash_held_keys([b"a/held"]), b"", [])], None])
        entries, node.is_paused = node.backends.applied_index, True
        for http, (line, _, headers, body, _) in zip(clients, puts, strict=True):
            http.send(encode_request(line, {**(http.headers or {}), **headers}, body))
        clients[0].send(encode_request("PUT /key/a/next", clients[0].headers, b"0"))
        await turns()
        node.resume_together()
        await until(lambda: all(http.client.replies.qsize() for http in clients[1:]))
        await turns()
        assert clients[0].client.replies.empty()
        assert node.backends.applied_index - entries == 2, "a run for each value of `ack`"
        node.gate.on_notice(0, [[(CLIENT_INSTANCE, hold, 0, b"", b"", [])], None])
        await until(lambda: clients[0].client.replies.qsize() == 2)
        replies = [http.client.replies.get_nowait() for http in (*clients, clients[0])]
        assert [reply.status for reply in replies] == [*(put[-1] for put in puts), 200]
        revisions = [replies[at].json["revision"] for at in (1, 4, 9, 0, -1)]
        assert revisions == sorted({*revisions})
        seen += [(reply.stable_headers, reply.body) for reply in replies]
    data = {key: value for key, value in node.backends.data.items() if key != limits.TOKENS_KEY}
    return [*seen, data, node.authors, node.counters.http]


def test_each_put_of_a_run_has_its_own_outcome(monkeypatch: pytest.MonkeyPatch) -> None:
    """A held put delays only the next request of its connection, and a refused put affects no other."""
    for name, value in (("THROTTLE_MS", 0), ("HOLD_MS_MAX", 1_000_000), ("HOLD_TTL_MS_MAX", 1_000_000)):
        monkeypatch.setattr(limits, name, value)
    assert asyncio.run(observe_run(FastPathHandler)) == asyncio.run(observe_run(HttpHandler))


@pytest.mark.parametrize("has_tokens", [False, True])
def test_ordinary_requests_do_not_reach_flask(has_tokens: bool) -> None:
    async def scenario() -> None:
        app = mock.Mock(wraps=default_app())
        node = ServedNode(app, FastPathHandler, has_tokens=has_tokens)
        for route, (_, bodies) in [*ROUTES.items()] * 2:
            await node.enter(ROOT)
            assert (await node.ask(route.format("a"), ROOT, bodies[0])).status == 200, route
        app.assert_not_called()
        assert (await node.ask("GET /key/a?x=1", ROOT)).status == 400
        app.assert_called_once()

    asyncio.run(scenario())
