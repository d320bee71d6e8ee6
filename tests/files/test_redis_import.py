"""How an import from Redis handles unusual replies."""

from __future__ import annotations

import json
import socket
import traceback
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, cast
from unittest import mock

import hiredis
import pytest

from tests.client.native_node import NativeNode
from vaultdb.api.auth.rate_limits import limit_error
from vaultdb.errors import BadRequest, Unavailable
from vaultdb.files import redis_import
from vaultdb.files.redis_client import RedisAddress, RedisClient, RedisRequest, address_of
from vaultdb.files.redis_collections import CollectionSource
from vaultdb.files.redis_import import CopyProgress, ImportTarget
from vaultdb.kv.encoding import parts


class Source:
    """A fake Redis server with one key, `a`, and configurable replies. By default, the key is a string without a
    TTL.
    """

    address = "cache:6379"

    def __init__(self, **answers: Any) -> None:
        self.answers = {"TYPE": b"string", "PTTL": -1, "STRLEN": 1, "HLEN": 2, "GET": b"1", **answers}

    def execute(self, *_request: object) -> Any:
        return [b"0", [b"a"]]

    def pipeline(self, requests: Sequence[RedisRequest]) -> list[Any]:
        return [self.answers[str(request[0])] for request in requests]


class Cluster:
    def __init__(self) -> None:
        self.requests: list[RedisRequest] = []

    def pipeline(self, requests: Sequence[RedisRequest]) -> list[Any]:
        self.requests += requests
        return [b"OK"] * len(requests)


def copied(source: Source, *, persist_fields: bool = False) -> tuple[CopyProgress, list[RedisRequest]]:
    target = Cluster()
    (step,) = redis_import.copy(cast(RedisClient, source), cast(ImportTarget, target), persist_fields=persist_fields)
    return step, target.requests


def test_a_key_in_its_last_millisecond_does_not_become_permanent() -> None:
    assert copied(Source(PTTL=0)) == (CopyProgress(0, 0, []), [])
    assert copied(Source(PTTL=1))[1] == [["SET", b"a", b"1", "NX", "PX", 1]]
    assert copied(Source())[1] == [["SET", b"a", b"1", "NX"]]


@pytest.mark.parametrize("command", ["TYPE", "PTTL", "STRLEN", "GET"])
@pytest.mark.parametrize(
    ("error", "reason"),
    [
        ("MOVED 3999 127.0.0.1:6381", "a key that is moving to another node of its cluster"),
        ("ASK 3999 127.0.0.1:6381", "a key that is moving to another node of its cluster"),
        ("NOPERM No permissions to access a key", "NOPERM No permissions to access a key"),
    ],
)
def test_a_key_that_is_not_returned_is_reported_with_the_reason(command: str, error: str, reason: str) -> None:
    assert copied(Source(**{command: hiredis.ReplyError(error)})) == (CopyProgress(0, 0, [(b"a", reason)]), [])


@pytest.mark.parametrize("command", ["TYPE", "PTTL", "STRLEN", "GET"])
@pytest.mark.parametrize("error", ["NOPERM User x has no permissions to run the 'get' command", "LOADING"])
def test_an_error_that_concerns_every_key_ends_the_import(command: str, error: str) -> None:
    with pytest.raises(Unavailable, match=f"could not list the keys of cache:6379: {error}"):
        copied(Source(**{command: hiredis.ReplyError(error)}))


def test_an_entry_that_xnack_has_released_has_no_owner_and_is_as_old_as_possible() -> None:
    replies = [
        [[b"name", b"g", b"last-delivered-id", b"1-0"]], [b"last-generated-id", b"1-0"],
        [], [], [[b"1-0", b"", -1, 1]], [],
    ]  # fmt: skip
    source = mock.Mock(pipeline=mock.Mock(side_effect=[[reply] for reply in replies]))
    *_, last = CollectionSource(source, b"a").rows(b"stream")
    assert last == (parts.PENDING, [b"g", b"1-0", b"", 0, 1])


def hash_with(field_ttls: Any, key_ttl_ms: int = -1) -> Source:
    return Source(TYPE=b"hash", PTTL=key_ttl_ms, HGETALL=[b"f", b"1", b"g", b"2"], HPTTL=field_ttls)


@pytest.mark.parametrize("key_ttl_ms", [-1, 5_001])
def test_a_field_that_expires_becomes_permanent_only_on_request(key_ttl_ms: int) -> None:
    source = hash_with([-1, 5_000], key_ttl_ms)
    assert copied(source) == (CopyProgress(0, 0, [(b"a", redis_import.EXPIRING_FIELDS)]), [])
    assert copied(source, persist_fields=True)[0] == CopyProgress(0, 1, [])


@pytest.mark.parametrize(
    ("source", "fields"),
    [
        (hash_with([-1, -1]), "fg"),
        (hash_with(hiredis.ReplyError("ERR unknown command 'HPTTL', with args beginning with: 'a'")), "fg"),
        (hash_with([-1, 5_000], 4_000), "fg"),
        (hash_with([-2, -1]), "g"),
        (hash_with([-1, 0]), "f"),
        (hash_with([-2, -2]), ""),
    ],
)
def test_a_hash_is_copied_if_no_field_would_outlive_its_ttl(source: Source, fields: str) -> None:
    step, requests = copied(source)
    assert step.skipped == []
    assert [name for request in requests for name in json.loads(cast(bytes, request[7]))] == list(fields)


def test_a_server_that_hides_the_ttls_of_fields_ends_the_import() -> None:
    source = hash_with(hiredis.ReplyError("NOPERM User x has no permissions to run the 'hpttl' command"))
    with pytest.raises(Unavailable, match="--persist-fields"):
        copied(source)


@pytest.mark.parametrize(
    "url",
    [
        "redis://:secret@cache/x", "redis://me:secret/1@cache", "redis://me:secret#1@cache", "redis://me:1#secret@cache",
        "redis://me:1?secret@cache", "redis://:[secret]@cache", "redis://cache?password=secret", "me:secret@cache",
        "redis://me:secret", "valkey://:secret@cache", "redis://:secret\u2100@cache",
    ],
)  # fmt: skip
def test_the_error_for_an_invalid_url_has_no_password(url: str) -> None:
    with pytest.raises(BadRequest) as raised:
        address_of(url)
    assert "secret" not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize(
    "reply", ["ERR unknown command 'AUTH', with args beginning with: 'secr", "ERR 'secret' is not the password"]
)
def test_a_password_that_the_server_repeats_is_not_shown(reply: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as pool:
        address = RedisAddress("127.0.0.1", server.getsockname()[1], password="secret")
        connecting = pool.submit(RedisClient, address)
        with server.accept()[0] as connection:
            connection.sendall(f"-{reply}\r\n".encode())
            message = str(connecting.exception())
    assert "rejected the connection: ERR" in message
    assert "secr" not in message + repr(address)


def test_only_refused_writes_are_repeated_for_as_long_as_a_rate_limit_needs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(redis_import, "_RETRY_TIMEOUT_MS", 0)
    limited, blocked = (f"-TRYAGAIN {limit_error('desk', 'writes', rate)}\r\n".encode() for rate in (1, 0))
    replies = iter([b":1\r\n", limited, limited, b":2\r\n", blocked])
    with NativeNode(lambda _: next(replies)) as node:
        target = ImportTarget([address_of(f"redis://127.0.0.1:{node.port}")[0]])
        assert target.pipeline([["SET", "a", ""], ["SET", "b", ""]]) == [1, 2]
        with pytest.raises(Unavailable, match="limited to 0"):
            target.pipeline([["SET", "c", ""]])
        target.close()
    assert b"".join(request[1] for request in node.requests) == b"abbbc"
