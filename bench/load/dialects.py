"""Encodes reads, writes and scans for each store and protocol, so that benchmarks give all of them the same work."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from hashlib import shake_128
from typing import NamedTuple, Protocol

from bench.load import grpc
from bench.load.player import TapeRequest
from vaultdb.cli.data.workloads import INSERT, MODIFY, READ, SCAN, UPDATE, scrambled

KINDS = (READ, UPDATE, INSERT, SCAN, MODIFY)
KEYS_PER_REQUEST = 100
"""The number of records in a bulk request. etcd allows at most 128 operations in a transaction."""


@cache
def key_of(record: int) -> str:
    """Return the key for a record number, as YCSB names it. Consecutive numbers give keys that are far apart in key
    order.
    """
    return f"user{scrambled(record)}"


@cache
def value_of(key: str) -> str:
    """Return a value of 100 characters that differs from key to key."""
    return shake_128(key.encode()).hexdigest(50)


class WorkloadOperation(NamedTuple):
    """One operation of a YCSB workload, independent of the protocol."""

    kind: str
    """The kind of operation, as vaultdb/cli/data/workloads.py names it."""
    key: str
    limit: int = 0
    """The number of records in a scan, which starts at the key."""


class Dialect(Protocol):
    """Encodes requests as bytes for one protocol, and provides the text that a correct reply contains."""

    protocol: str
    """The name of the protocol for the load generator: "http", "grpc", "redis" or "waitaof"."""
    greeting: str
    """A command that is sent first on each connection, or an empty string."""

    def __init__(self, level: str = "linearizable") -> None:
        """`level` is the consistency of reads: "linearizable", "stale", or "log" for reads through the Raft log."""
        ...

    def read(self, key: str) -> bytes: ...

    def write(self, keys: Sequence[str]) -> bytes:
        """Return a request that writes all keys at once."""
        ...

    def scan(self, key: str, limit: int) -> bytes: ...

    def expected(self, key: str) -> bytes:
        """Return text that the answer to a read of the key must contain."""
        ...


def requests(operations: Iterable[WorkloadOperation], dialect: Dialect) -> Iterator[TapeRequest]:
    """Yield the requests that perform `operations`. The `kind` of each request is an index into KINDS."""
    for operation in operations:
        kind, key = KINDS.index(operation.kind), operation.key
        if operation.kind == SCAN:
            yield TapeRequest(kind, dialect.scan(key, operation.limit), dialect.expected(key))
        if operation.kind in (READ, MODIFY):
            yield TapeRequest(kind, dialect.read(key), dialect.expected(key), is_part=operation.kind == MODIFY)
        if operation.kind in (UPDATE, INSERT, MODIFY):
            yield TapeRequest(kind, dialect.write([key]), is_write=True)


def http_request(method: str, path: str, body: str = "") -> bytes:
    """Encode an HTTP/1.1 request. All arguments must be ASCII."""
    length = f"Content-Length: {len(body)}\r\n" if body else ""
    return f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{length}\r\n{body}".encode()


def booking(fill: int) -> TapeRequest:
    """Return an HTTP transaction that records a new fill and adds it to a position, within limits."""
    key, quantity = f"fill/{fill}", 100 if fill % 2 else -100
    increment = {"increment": "position/AAPL", "by": quantity, "min": -(10**9), "max": 10**9}
    txn = {"compare": [{"key": key, "exists": False}], "then": [{"put": key, "value": str(quantity)}, increment]}
    return TapeRequest(KINDS.index(UPDATE), http_request("POST", "/txn", json.dumps(txn)), b'"succeeded": true')


class HttpDialect:
    """Encodes requests for VaultDB's HTTP API."""

    protocol = "http"
    greeting = ""

    def __init__(self, level: str = "linearizable") -> None:
        self._is_logged = level == "log"
        self._query = "?consistency=stale" if level == "stale" else ""

    def read(self, key: str) -> bytes:
        if self._is_logged:
            return http_request("POST", "/txn", json.dumps({"then": [{"get": key}]}))
        return http_request("GET", f"/key/{key}{self._query}")

    def write(self, keys: Sequence[str]) -> bytes:
        if len(keys) == 1:
            return http_request("PUT", f"/key/{keys[0]}", value_of(keys[0]))
        return self.post(keys)

    def post(self, keys: Sequence[str]) -> bytes:
        return http_request("POST", "/key", json.dumps({key: value_of(key) for key in keys}))

    def scan(self, key: str, limit: int) -> bytes:
        return http_request("GET", f"/keys?start={key}&limit={limit}")

    def expected(self, key: str) -> bytes:
        return value_of(key).encode()


class HttpPostDialect(HttpDialect):
    """Encodes every write as `POST /key` with a JSON object, even a write of one key."""

    def write(self, keys: Sequence[str]) -> bytes:
        return self.post(keys)


class HttpQueuedDialect(HttpDialect):
    """Encodes asynchronous writes of one key, which the leader acknowledges before it has replicated them."""

    def write(self, keys: Sequence[str]) -> bytes:
        (key,) = keys
        return http_request("PUT", f"/key/{key}?ack=queued", value_of(key))


class RespDialect:
    """Encodes requests for the native port (Redis protocol) of VaultDB, where database 2 serves stale reads."""

    protocol = "redis"

    def __init__(self, level: str = "linearizable") -> None:
        self.greeting = "SELECT 2\r\n" if level == "stale" else ""
        self._read = ("VAULT.TXN", "THEN", "GET") if level == "log" else ("GET",)

    def read(self, key: str) -> bytes:
        return redis_command(*self._read, key)

    def write(self, keys: Sequence[str]) -> bytes:
        if len(keys) == 1:
            return redis_command("SET", keys[0], value_of(keys[0]))
        return redis_command("MSET", *(part for key in keys for part in (key, value_of(key))))

    def scan(self, key: str, limit: int) -> bytes:
        raise NotImplementedError("Redis has no order of keys")

    def expected(self, key: str) -> bytes:
        return value_of(key).encode()


class RedisServerDialect(RespDialect):
    """Encodes requests for a real Redis server. It never sends SELECT, since each database there has its own keys."""

    def __init__(self, level: str = "linearizable") -> None:  # noqa: ARG002
        super().__init__()


class WaitaofDialect(RedisServerDialect):
    """Encodes requests for a primary with four replicas. A write counts once WAITAOF has confirmed it on a majority."""

    protocol = "waitaof"


def redis_command(*words: str) -> bytes:
    """Encode a Redis command. All words must be ASCII."""
    return "".join((f"*{len(words)}\r\n", *(f"${len(word)}\r\n{word}\r\n" for word in words))).encode()


class EtcdDialect:
    """Encodes requests for etcd's gRPC API. The field numbers are those of its rpc.proto."""

    protocol = "grpc"
    greeting = ""

    def __init__(self, level: str = "linearizable") -> None:
        self._serializable = grpc.field(7, True) if level == "stale" else b""

    def read(self, key: str) -> bytes:
        return grpc.call("/etcdserverpb.KV/Range", grpc.field(1, key.encode()) + self._serializable)

    def write(self, keys: Sequence[str]) -> bytes:
        puts = [grpc.field(1, key.encode()) + grpc.field(2, value_of(key).encode()) for key in keys]
        if len(keys) == 1:
            return grpc.call("/etcdserverpb.KV/Put", puts[0])
        return grpc.call("/etcdserverpb.KV/Txn", b"".join(grpc.field(2, grpc.field(2, put)) for put in puts))

    def scan(self, key: str, limit: int) -> bytes:
        to_the_end = grpc.field(2, b"\0")
        return grpc.call("/etcdserverpb.KV/Range", grpc.field(1, key.encode()) + to_the_end + grpc.field(3, limit))

    def expected(self, key: str) -> bytes:
        return value_of(key).encode()
