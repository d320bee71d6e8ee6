"""Defines what each neighbour does in VaultDB, and in either Redis or etcd.

Requests are encoded in advance, so that a neighbour leaves the cores to the server.
"""

from __future__ import annotations

import base64
import json
import math
import secrets
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from itertools import chain
from typing import NamedTuple

from bench.harness.cluster import wait_until
from bench.load.dialects import KEYS_PER_REQUEST, RespDialect, http_request, redis_command, value_of
from bench.perf.neighbours.connection import Address, Connection, Exchange
from vaultdb.runtime.clock import sleep_ms, wall_ms

ROWS = {
    "idle": "none",
    "pipeline": "pipelines of 20,000 `GET`s",
    "delete": "one deletion of 10,000 keys",
    "bulk-write": "writes of 5,000 keys",
    "large-value": "values of 1 MB",
    "scan": "scans of 10,000 keys",
    "lrange": "`LRANGE` of 200,000 elements",
    "largest-commit": "one `MULTI` of 32,768 keys and 64 MiB",
    "contended-script": "scripts of 5,000 calls that read the written key",
    "expiry": "50,000 keys expire",
    "metrics": "metrics and status every second",
    "tls-idle": "none, with TLS",
    "tls": "bursts of 200 TLS connections",
}
LEAD_MS = 200
"""The time from the end of a neighbour's preparation to the start of the measurement."""
_OK = b"+OK\r\n"
_POLL_MS = 20
_LARGE = value_of("large") * 10_000
_CONTENDED = "redis.call('GET', KEYS[1]) for at = 1, 5000 do redis.call('SET', KEYS[2], at) end return 1"
"""The small writes change its first key so often that no attempt fits between two of them."""


class Neighbour(NamedTuple):
    address: Address
    run: Callable[[Connection], None]
    """Does one round of work."""
    interval_s: float = 0.0
    """The minimum time from the start of one round to the start of the next."""
    prepare: Callable[[Connection], None] = lambda _: None
    turn_factor: int = 1
    """How many times longer than usual a turn must be, so that it includes a whole round."""


class Workload(NamedTuple):
    """The requests for one running store."""

    address: Address
    tls_address: Address
    load: list[Exchange]
    read: Exchange
    write: Exchange
    neighbours: dict[str, Neighbour]
    """The neighbours by their names in ROWS. The idle rows have none."""


def vaultdb(http: Address, resp: Address, tls: Address) -> Workload:
    def put(keys: Sequence[str], query: str = "") -> Exchange:
        return _http("POST", f"/key{query}", json.dumps({key: value_of(key) for key in keys}))

    read, write = _http("GET", "/key/limit", expected=value_of("limit")), _http("PUT", "/key/order", "1")
    delete = _http("DELETE", "/keys?prefix=old/", expected='"deleted": 10000')
    large = _http("PUT", "/key/large", _LARGE), _http("GET", "/key/large", expected=_LARGE)
    # A page would end at 1 MiB, so the scan asks for a stream.
    scan = b"GET /keys?prefix=data/&limit=10000 HTTP/1.1\r\nHost: localhost\r\nAccept: application/x-ndjson\r\n\r\n"
    gone = [_http("GET", f"/key/{keys[-1]}", expected="HTTP/1.1 404") for keys in _batches("expiring", 50_000)]
    neighbours = {
        "pipeline": Neighbour(resp, _sends(_pipeline())),
        "delete": Neighbour(http, _sends(delete), math.inf, _sends(*map(put, _batches("old", 10_000)))),
        "bulk-write": Neighbour(http, _sends(put(_keys("bulk", 5_000)))),
        "large-value": Neighbour(http, _sends(*large)),
        "scan": Neighbour(http, _sends(Exchange(scan, b'{"count":10000,'))),
        "lrange": _long_list(resp),
        "largest-commit": _largest_commit(resp),
        "contended-script": _contended_script(resp),
        "expiry": _expiry(http, lambda keys, at_ms: put(keys, f"?ttl_ms={max(1, at_ms - wall_ms())}"), gone),
        "metrics": Neighbour(http, _sends(_http("GET", "/metrics"), _http("GET", "/status")), 1.0),
        "tls": _connections(tls, read),
    }
    return Workload(http, tls, [put(["limit"]), *map(put, _batches("data", 20_000))], read, write, neighbours)


def redis(address: Address, tls: Address) -> Workload:
    def put(keys: Sequence[str]) -> Exchange:
        return Exchange(RespDialect().write(keys), _OK)

    def put_expiring(keys: Sequence[str], at_ms: int) -> Exchange:
        # The keys get their own database, because reading one to see whether it has expired would delete it.
        sets = (redis_command("SET", key, value_of(key), "PXAT", str(at_ms)) for key in keys)
        return Exchange(redis_command("SELECT", "1") + b"".join(sets), _OK * (1 + len(keys)))

    read = _redis_get("limit", value_of("limit"))
    large = Exchange(redis_command("SET", "large", _LARGE), _OK), _redis_get("large", _LARGE)
    neighbours = {
        "pipeline": Neighbour(address, _sends(_pipeline())),
        "bulk-write": Neighbour(address, _sends(put(_keys("bulk", 5_000)))),
        "large-value": Neighbour(address, _sends(*large)),
        "lrange": _long_list(address),
        "largest-commit": _largest_commit(address),
        "contended-script": _contended_script(address),
        "expiry": _expiry(address, put_expiring, [Exchange(redis_command("DBSIZE"), b":0\r\n")]),
        "tls": _connections(tls, read),
    }
    return Workload(address, tls, [put(["limit"]), put(_keys("data", 20_000))], read, put(["order"]), neighbours)


def etcd(address: Address) -> Workload:
    """Return the requests for etcd's JSON gateway."""

    def encoded(**fields: str) -> dict[str, str]:
        return {name: base64.b64encode(text.encode()).decode() for name, text in fields.items()}

    def put(keys: Sequence[str]) -> Exchange:
        puts = [{"request_put": encoded(key=key, value=value_of(key))} for key in keys]
        return _http("POST", "/v3/kv/txn", json.dumps({"success": puts}))

    def call(method: str, expected: str, **fields: str) -> Exchange:
        return _http("POST", f"/v3/{method}", json.dumps(encoded(**fields)), expected)

    old, data = (map(put, _batches(prefix, 10_000, KEYS_PER_REQUEST)) for prefix in ("old", "data"))
    read, write = call("kv/range", '"count":"1"', key="limit"), call("kv/put", '"revision"', key="order", value="1")
    delete = call("kv/deleterange", '"deleted":"10000"', key="old/", range_end="old0")
    neighbours = {
        "delete": Neighbour(address, _sends(delete), math.inf, _sends(*old)),
        "scan": Neighbour(address, _sends(call("kv/range", '"count":"10000"', key="data/", range_end="data0"))),
        "metrics": Neighbour(address, _sends(_http("GET", "/metrics"), call("maintenance/status", '"leader"')), 1.0),
    }
    return Workload(address, address, [put(["limit"]), *data], read, write, neighbours)


def _expiry(address: Address, put: Callable[[Sequence[str], int], Exchange], gone: Sequence[Exchange]) -> Neighbour:
    """Return a neighbour whose keys expire when the measurement starts. Its round lasts until `gone` all match."""

    def prepare(connection: Connection) -> None:
        for allowed_ms in (1_500, 6_000, 24_000, 96_000):
            end_ms = wall_ms() + allowed_ms
            for keys in _batches("expiring", 50_000):
                connection.check(put(keys, end_ms + LEAD_MS))
            if (left_ms := end_ms - wall_ms()) > 0:
                return sleep_ms(left_ms)
        raise TimeoutError("the first keys expired before the last ones were written")

    def run(connection: Connection) -> None:
        wait_until(lambda: all(map(connection.matches, reversed(gone))), "the keys have expired", poll_ms=_POLL_MS)

    return Neighbour(address, run, math.inf, prepare)


def _long_list(address: Address) -> Neighbour:
    batches = [[*map(value_of, keys)] for keys in _batches("element", 200_000)]
    read = Exchange(redis_command("LRANGE", "list", "0", "-1"), redis_command(*chain.from_iterable(batches)))

    def prepare(connection: Connection) -> None:
        if connection.matches(Exchange(redis_command("EXISTS", "list"), b":0\r\n")):
            for number, batch in enumerate(batches, 1):
                connection.check(Exchange(redis_command("RPUSH", "list", *batch), b":%d\r\n" % (number * len(batch))))

    return Neighbour(address, _sends(read), prepare=prepare)


def _largest_commit(address: Address) -> Neighbour:
    """Return a neighbour whose commands are queued in advance, so that its round consists of EXEC alone."""
    count = 32_768

    def prepare(connection: Connection) -> None:
        connection.check(Exchange(redis_command("MULTI"), _OK))
        for keys in _batches("job", count, 1_024):
            sets = (redis_command("SET", key, secrets.token_hex(1_024)) for key in keys)
            connection.check(Exchange(b"".join(sets), b"+QUEUED\r\n" * len(keys)))

    commit = Exchange(redis_command("EXEC"), b"*%d\r\n" % count + _OK * count)
    return Neighbour(address, _sends(commit), math.inf, prepare, turn_factor=3)


def _contended_script(address: Address) -> Neighbour:
    return Neighbour(address, _sends(Exchange(redis_command("EVAL", _CONTENDED, "2", "order", "booked"), b":1\r\n")))


def _connections(address: Address, read: Exchange) -> Neighbour:
    """Return a neighbour that opens many connections at once, and then reads a key on each."""

    def run(_: Connection) -> None:
        with ExitStack() as stack:
            for connection in [stack.enter_context(closing(Connection(address))) for _ in range(200)]:
                connection.check(read)

    return Neighbour(address, run, 1.0, _sends(read))


def _sends(*exchanges: Exchange) -> Callable[[Connection], None]:
    return lambda connection: connection.check(*exchanges)


def _http(method: str, path: str, body: str = "", expected: str = "HTTP/1.1 200") -> Exchange:
    return Exchange(http_request(method, path, body), expected.encode())


def _redis_get(key: str, value: str) -> Exchange:
    return Exchange(redis_command("GET", key), f"${len(value)}\r\n{value}\r\n".encode())


def _pipeline() -> Exchange:
    gets = [_redis_get(key, value_of(key)) for key in _keys("data", 20_000)]
    return Exchange(b"".join(get.request for get in gets), b"".join(get.expected for get in gets))


def _keys(prefix: str, count: int) -> list[str]:
    return [f"{prefix}/{number:07}" for number in range(count)]


def _batches(prefix: str, count: int, size: int = 5_000) -> list[list[str]]:
    keys = _keys(prefix, count)
    return [keys[at : at + size] for at in range(0, count, size)]
