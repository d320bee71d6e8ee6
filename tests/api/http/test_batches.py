"""How a batch is executed: which operations are in flight together, and what ends it early."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import Any

import pytest

from tests.api.node import LoopNode
from vaultdb import limits
from vaultdb.api.http.operations import batches
from vaultdb.api.model.batches import execute_batch, transaction_item
from vaultdb.api.model.idempotency import from_key
from vaultdb.api.model.levels import LINEARIZABLE, ConsistencyLevel
from vaultdb.api.model.results import OnValues, ReadValues, Versioned, WriteResult
from vaultdb.errors import Busy, Forbidden, Rejected, TooMuchAtOnce, Unavailable, VaultError
from vaultdb.kv import commands

LARGE = b"x" * limits.VALUE_BYTES_MAX
ROOM_BYTES = limits.MESSAGE_BYTES_MAX - limits.MIB


class Node(LoopNode):
    """A node with scripted reads. `value_of` returns each key's value or error. A reply fits in ROOM_BYTES."""

    def __init__(self, value_of: Callable[[bytes], bytes | Exception | None]) -> None:
        super().__init__()
        self._value_of = value_of

    def submit_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        first = self._value_of(keys[0])
        self.refusal = first if isinstance(first, VaultError) else None
        super().submit_read(
            [*takewhile(lambda key: not isinstance(self._value_of(key), Exception), keys)], level, callback
        )

    def execute_read(self, keys: Sequence[bytes], _level: ConsistencyLevel, callback: OnValues) -> None:
        found: list[Versioned | None] = []
        size_bytes = 0
        for key in keys:
            value = self._value_of(key)
            assert not isinstance(value, Exception)
            size_bytes += len(value or b"")
            if found and size_bytes > ROOM_BYTES:
                break
            found.append(None if value is None else [value, 1])
        callback(ReadValues(found, 7, 7, 0), None)


def perform(node: Node, *operations: dict[str, Any]) -> list[dict[str, Any]]:
    async def run() -> list[dict[str, Any]]:
        items = batches.parse_items(json.dumps({"operations": operations}).encode())
        return [json.loads(result) for result in await batches.execute_as_json(node, items, None)]

    return asyncio.run(run())


def gets(count: int) -> list[dict[str, Any]]:
    return [{"get": f"{number}"} for number in range(count)]


def test_large_values_that_do_not_fit_in_the_response_are_not_read() -> None:
    """Promise: a batch uses bounded memory. Planted bug: all gets start at once, so 1,000 values of 1 MiB take
    1.4 GB.
    """
    node = Node(lambda _: LARGE)
    results = perform(node, *gets(1_000))
    assert [result["status"] for result in results] == [200] * 7 + [413] * 993
    assert len(node.messages) == 1


def test_values_that_do_not_fit_in_a_message_are_read_with_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    """The later values are at least as recent as the first ones, which were read linearizably."""
    node = Node(lambda key: b"x" * (ROOM_BYTES // 2 - 1) + key if int(key) < 3 else key)
    monkeypatch.setattr(limits, "BATCH_ANSWER_BYTES_MAX", 4 * ROOM_BYTES)
    results = perform(node, *gets(5))
    assert [result["value"][-1] for result in results] == ["0", "1", "2", "3", "4"]
    assert node.levels == [LINEARIZABLE, ConsistencyLevel(min_revision=7)]


def test_writes_neither_wait_for_gets_nor_need_response_space() -> None:
    """Promise: a committed write is reported as successful. Planted bug: writes also count against the size limit for
    values.
    """
    node = Node(lambda _: LARGE)
    operations = [*gets(9), {"put": "a", "value": "1"}, {"increment": "n"}, {"delete": "a"}]
    results = perform(node, *operations)
    assert [result["status"] for result in results] == [200] * 7 + [413] * 2 + [200] * 3
    assert node.messages == [("write", 3), ("read", 9)]


@pytest.mark.parametrize(("refusal", "status"), [(Unavailable("no leader"), 503), (Busy("full"), 429)])
def test_a_refusing_node_is_not_asked_repeatedly(refusal: Exception, status: int) -> None:
    """Promise: a batch finishes in time even without a leader. Planted bug: each get waits for its own rejection."""
    node = Node(lambda _: refusal)
    results = perform(node, *gets(999), {"put": "a", "value": "1"})
    assert [(result["status"], result.get("detail")) for result in results[:999]] == [(status, str(refusal))] * 999
    assert results[-1]["status"] == 200
    assert node.messages == [("write", 1)]
    assert len(node.levels) == 1


def test_a_forbidden_key_does_not_block_the_other_keys() -> None:
    """Planted bug: all gets after a forbidden key fail too, with an error that names that key."""
    node = Node(lambda key: Forbidden(key.decode()) if key in (b"0", b"50") else key)
    results = perform(node, *gets(100))
    assert [result.get("value") or result["detail"] for result in results] == [str(number) for number in range(100)]
    assert [place for place, result in enumerate(results) if result["status"] == 403] == [0, 50]


def test_forbidden_keys_do_not_raise_the_size_limit_for_the_others() -> None:
    """Promise: a batch uses bounded memory, whatever its token may read. Planted bug: the size limit of the response is
    reset after each forbidden key.
    """
    node = Node(lambda key: Forbidden(key.decode()) if int(key) % 2 else LARGE)
    results = perform(node, *gets(1_000))
    assert [result["status"] for result in results] == [200, 403] * 7 + [413] * 986
    assert len(node.messages) == 8


def test_gets_that_are_slow_end_the_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: a batch does not take minutes, even if it has many forbidden keys, each of which forces a separate
    read.
    """
    monkeypatch.setattr("vaultdb.api.model.batches.GETS_TIMEOUT_MS", 0)
    results = perform(Node(lambda key: key), *gets(2))
    assert [result["status"] for result in results] == [503] * 2
    assert "was not read" in results[-1]["detail"]


BODIES = [
    b'{"operations": [{"get": "a"}, {"get": "\xc3\xa9"}]}',
    b'{"operations":[{"put":"a","value":""},{"put":"a","value":"\\u0000\\n"}]}',
    b'{"operations": [{"get": "a"}, {"put": "b", "value": "c"}]}',
    b'{"operations": [{"value": "a", "put": "b"}]}',
    b'{"operations": [{"put": "a", "value_base64": "AA=="}, {"put": "a", "value_base64": "AA=="}]}',
    b'{"operations": [{"put": "a", "ttl_ms": 5}]}',
    b'{"operations": [{"get": "a", "if_revision": 1}]}',
    b'{"operations": [{"get": "a", "get": "b"}]}',
    b'{"operations": [{"get": ""}]}',
    b'{"operations": [{"get": 1}]}',
    b'{"operations": [{"get": null}, {"get": "a"}]}',
    b'{"operations": [{"get": "\\ud800"}]}',
    b'{"operations": [[["get", "a"]]]}',
    b'{"operations": [[["put", "a"], ["value", "b"]]]}',
    b'{"operations": [{}, {}]}',
    b'{"operations": [{"get": "a"}, 1]}',
    b'{"operations": []}',
    b'{"operations": {"get": "a"}}',
    b'{"operations": [{"get": "a"}], "operations": [{"get": "b"}]}',
    b'{"others": [{"get": "a"}]}',
    b'[["operations", [{"get": "a"}]]]',
    b"[]",
    b'{"operations": [{"put": "' + b"k" * 4097 + b'", "value": ""}]}',
    b'{"operations": [' + b",".join([b'{"get": "a"}'] * 1_001) + b"]}",
]


@pytest.mark.parametrize("body", BODIES, ids=range(len(BODIES)))
def test_the_fast_parser_agrees_with_the_general_parser(body: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    """The fast parser returns the same operations, or raises the same error, as the general one."""

    def parse() -> object:
        try:
            return batches.parse_items(body)
        except Rejected as error:
            return type(error), str(error), error.about

    short = parse()
    monkeypatch.setattr(batches, "_plain", lambda _: None)
    assert short == parse()


def test_the_fast_path_for_plain_batches_gives_the_same_results(monkeypatch: pytest.MonkeyPatch) -> None:
    """This covers values, missing keys, binary values, rejections and writes."""
    values: dict[bytes, bytes | Exception | None] = {b"none": None, b"raw": b"\xff", b"bad": Forbidden("not yours")}

    def run_batches() -> list[list[dict[str, Any]]]:
        return [
            perform(Node(lambda key: values.get(key, key)), *operations)
            for operations in (
                [{"get": "a"}, {"get": "a"}],
                [{"get": "a"}, {"get": "none"}, {"get": "raw"}, {"get": "bad"}],
                [{"put": "a", "value": "1"}, {"put": "b", "value": ""}],
            )
        ]

    short = run_batches()
    assert [result["status"] for result in short[1]] == [200, 404, 200, 403]
    assert (short[1][1]["key"], short[1][1]["operation"], short[1][2]["value_base64"]) == (
        "none",
        "operations[1]",
        "/w==",
    )
    monkeypatch.setattr(batches, "_plain", lambda _: None)
    assert short == run_batches()


@pytest.mark.parametrize("is_replayed", [False, True])
def test_the_values_that_the_transactions_of_a_batch_return_are_limited(is_replayed: bool) -> None:
    value, count = b"x" * 60_000, 300
    assert count * len(value) > limits.ENTRY_READ_BYTES_MAX
    transaction = commands.txn([], [commands.op_get(b"a"), commands.op_put(b"b", b"")])

    async def scenario() -> None:
        node, key = LoopNode(), from_key(b"batch")
        await node.write(commands.put([(b"a", value)]), queued=False)
        for position in range(count if is_replayed else 0):
            await node.write(transaction, queued=False, idempotency_key=key.nth(position))
        outcomes, _ = await execute_batch(node, [transaction_item(transaction)] * count, key)
        kinds = [*map(type, outcomes)]
        assert set(kinds) == {WriteResult, TooMuchAtOnce}
        assert kinds.count(WriteResult) * len(value) <= limits.ENTRY_READ_BYTES_MAX

    asyncio.run(scenario())
