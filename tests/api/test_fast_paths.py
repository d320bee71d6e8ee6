"""Ordinary requests take the fast paths. The tests count calls of libraries, which works in the compiled build too."""

from __future__ import annotations

from collections import Counter
from functools import partial
from itertools import product
from typing import Any

import flask
import hiredis
import httptools
import pytest

from tests.api.served_node import ServedNode, with_ports
from tests.api.test_cached_reads import fill_cache


def count_calls(monkeypatch: pytest.MonkeyPatch, module: Any, name: str) -> Counter[str]:
    """Replace a class with a wrapper that counts the uses of each method."""
    calls: Counter[str] = Counter()
    original = getattr(module, name)

    class Counting:
        def __init__(self, *arguments: Any, **options: Any) -> None:
            self._wrapped = original(*arguments, **options)

        def __getattr__(self, method: str) -> Any:
            calls[method] += 1
            return getattr(self._wrapped, method)

    monkeypatch.setattr(module, name, Counting)
    return calls


@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_similar_http_requests_are_parsed_once_and_never_reach_flask(
    method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: `request_cache` is a `cached_property`, which caches nothing once it is compiled."""
    calls = count_calls(monkeypatch, httptools, "HttpRequestParser")
    monkeypatch.delattr(flask.Flask, "request_context")

    async def scenario(ports: ServedNode) -> None:
        fill_cache(ports)
        for key in ("a/1", "a/2", "b"):
            assert (await ports.http().ask(method, f"/key/{key}", "" if method == "GET" else "4"))[0] == 200
        assert calls["feed_data"] == 1
        assert ports.messages == ([] if method == "GET" else [("write", 1)] * 3)

    with_ports(scenario, has_tokens=False)


def test_cached_gets_are_answered_without_the_parser_or_storage(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = count_calls(monkeypatch, hiredis, "Reader")

    async def scenario(ports: ServedNode) -> None:
        fill_cache(ports)
        client = await ports.redis()
        monkeypatch.undo()  # The client parses the replies with hiredis too.
        assert await client.ask(("GET", "b")) == [b"3"]
        fed = calls["feed"]
        assert await client.ask(("GET", "a/1")) == [b"1"]
        assert await client.ask(("GET", "a/1"), ("GET", "a/2")) == [b"1", b"2"]
        assert (calls["feed"], ports.messages) == (fed, [])
        await client.ask(("PING",))
        assert calls["feed"] > fed

    with_ports(scenario, has_tokens=False)


def test_plain_sets_in_a_pipeline_act_like_other_commands() -> None:
    """The spelling `Set` takes the general path."""
    seen: list[object] = []

    async def scenario(name: str, ports: ServedNode) -> None:
        await ports.create("desk", read=["a"], write=["a"])
        first, last = (name, "a", "1"), (name, "a/last", "2")
        others = [[], [("GET", "a/last")], [(name, "b", "3")], [(name, "", "4")], [(name, "a", '{"x":"5"}')]]
        others += [[("SELECT", "3")], [("MULTI",), first, ("EXEC",)], [first] * 600]
        replies: list[Any] = []
        for token, between in product(("desk", "root"), others):
            client = await ports.redis(token)
            replies += await client.ask(first, *between, last)
            replies += await client.ask(("TYPE", "a"), ("DEL", "a", "a/last"))
        seen.append(([*map(str, replies)], ports.backends.revision))

    for name in ("SET", "Set"):
        with_ports(partial(scenario, name), has_tokens=True)
    assert seen[0] == seen[1]
