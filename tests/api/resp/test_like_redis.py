"""Sends random commands to VaultDB and to a real redis-server. The replies and error messages must be equal, except for
the differences listed in docs/developing/redis.md.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from hypothesis.strategies import SearchStrategy

from bench.harness.cluster import LocalCluster
from tests.api.resp.redis_server import PROGRAM, redis_server
from tests.api.resp.wire import Request, Wire, encoded
from vaultdb.runtime.clock import wall_ms

pytestmark = [
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.skipif(PROGRAM is None, reason="needs Debian's redis-tools"),
]

KEYS = st.sampled_from([b"a", b"b", b"c", b"\xff\x00"])
VALUES = st.sampled_from(
    [b"", b"0", b"1", b"-7", b"10", b"3.5", b"-0.25", b"x", b" 1", b"%d" % (2**63 - 1), b"hello\r\nworld", b"1e2"]
)
STRINGS = VALUES | st.just(b'{"f":"1"}')
PARTS = st.sampled_from([b"", b"x", b".5", b" ", b"\xff"])
"""Fragments to append. They contain no leading digits, because 0 and 7 would give 07, which is a number here but not in
Redis.
"""
NUMBERS = st.sampled_from(
    ["0", "1", "2", "-1", "-3", "5", "100", "x", "", "9223372036854775807", "-9223372036854775808"]
)
TTLS = ("1000", "5000", "100000", "9000000")
TIMES = st.sampled_from([*TTLS, "0", "-1", "x", "1.5"])
DATES = st.sampled_from(["1", "in a year", "0", "x"])
TIMED = ("ttl", "pttl", "expiretime", "pexpiretime")
"""The commands whose replies depend on the current time."""


def command(name: str, *arguments: Any) -> SearchStrategy[Request]:
    """Return a strategy for requests. Each argument is a strategy or a literal."""
    parts = [part if isinstance(part, SearchStrategy) else st.just(part) for part in (name, *arguments)]
    return st.tuples(*parts)


def options(*chosen: SearchStrategy[tuple[Any, ...]]) -> SearchStrategy[tuple[Any, ...]]:
    return st.lists(st.one_of(*chosen), max_size=3).map(lambda parts: tuple(word for part in parts for word in part))


def extended(base: SearchStrategy[Request], more: SearchStrategy[tuple[Any, ...]]) -> SearchStrategy[Request]:
    return st.tuples(base, more).map(lambda parts: parts[0] + parts[1])


def words(*names: str) -> SearchStrategy[tuple[str]]:
    return st.sampled_from(names).map(lambda name: (name,))


def timed(*names: str, times: SearchStrategy[str] = TIMES) -> SearchStrategy[tuple[Any, ...]]:
    return st.tuples(st.sampled_from(names), times)


SET_OPTIONS = options(words("NX", "xx", "GET", "KEEPTTL", "bogus"), timed("EX", "px"), timed("EXAT", times=DATES))
PLAIN = st.one_of(
    command("GET", KEYS),
    command("get", KEYS),
    command("SET", KEYS, STRINGS),
    extended(command("SET", KEYS, STRINGS), SET_OPTIONS),
    command("SETNX", KEYS, VALUES),
    command("SETEX", KEYS, TIMES, VALUES),
    command("PSETEX", KEYS, st.sampled_from(["1000000", "0", "x"]), VALUES),
    command("GETSET", KEYS, VALUES),
    command("GETDEL", KEYS),
    extended(command("GETEX", KEYS), options(words("PERSIST", "NX"), timed("EX", "PX"), timed("EXAT", times=DATES))),
    command("MGET", KEYS, KEYS, KEYS),
    command("MSET", KEYS, VALUES, KEYS, STRINGS),
    command("MSET", KEYS, VALUES, KEYS),
    command("MSETNX", KEYS, VALUES, KEYS, VALUES),
    command("APPEND", KEYS, PARTS),
    command("STRLEN", KEYS),
    command("GETRANGE", KEYS, NUMBERS, NUMBERS),
    command("SETRANGE", KEYS, st.sampled_from(["0", "3", "-1", "x"]), PARTS),
    command("INCR", KEYS),
    command("DECR", KEYS),
    command("INCRBY", KEYS, NUMBERS),
    command("DECRBY", KEYS, NUMBERS),
    command("INCRBYFLOAT", KEYS, st.sampled_from(["0.5", "-1.25", "3", "1e2", "x", "nan", " 1", ""])),
    command("DEL", KEYS, KEYS),
    command("UNLINK", KEYS),
    command("EXISTS", KEYS, KEYS),
    command("TOUCH", KEYS, KEYS),
    command("TYPE", KEYS),
    command("RENAME", KEYS, KEYS),
    command("RENAMENX", KEYS, KEYS),
    command("COPY", KEYS, KEYS),
    command("COPY", KEYS, KEYS, "REPLACE"),
    extended(command("EXPIRE", KEYS, TIMES), options(words("NX", "XX", "GT", "LT", "bogus"))),
    command("PEXPIRE", KEYS, st.sampled_from(["1000000", "2000000", "-5"])),
    command("EXPIREAT", KEYS, DATES),
    command("PERSIST", KEYS),
    *(command(name, KEYS) for name in TIMED),
    command("PING"),
    command("PING", VALUES),
    command("ECHO", VALUES),
    command("NOSUCH", KEYS, VALUES),
    command("GET"),
    command("SET", KEYS),
)
HASHES = st.sampled_from([b"h", b"i"])
FIELDS = st.sampled_from([b"f", b"g", b"\xfe\x00", b'"\n'])
OF_HASHES = st.one_of(
    command("HSET", HASHES, FIELDS, VALUES),
    command("HSET", HASHES, FIELDS, VALUES, FIELDS, VALUES),
    command("HSET", HASHES, FIELDS, VALUES, FIELDS),
    command("HMSET", HASHES, FIELDS, VALUES),
    command("HSETNX", HASHES, FIELDS, VALUES),
    command("HGET", HASHES, FIELDS),
    command("HMGET", HASHES, FIELDS, FIELDS),
    command("HGETALL", HASHES),
    command("HDEL", HASHES, FIELDS, FIELDS),
    command("HLEN", HASHES),
    command("HSTRLEN", HASHES, FIELDS),
    command("HEXISTS", HASHES, FIELDS),
    command("HKEYS", HASHES),
    command("HVALS", HASHES),
    command("HINCRBY", HASHES, FIELDS, NUMBERS),
    command("HINCRBYFLOAT", HASHES, FIELDS, st.sampled_from(["0.5", "x"])),
    command("HSCAN", HASHES, "0"),
    command("HSCAN", HASHES, "0", "MATCH", "f*", "COUNT", "100"),
    # Commands that work on both hashes and strings. SET lets the hash commands run on a string.
    command("EXPIRE", HASHES, "1000"),
    command("TTL", HASHES),
    command("TYPE", HASHES),
    command("DEL", HASHES),
    command("RENAME", HASHES, HASHES),
    command("SET", HASHES, VALUES),
    command("MULTI"),
    command("EXEC"),
)
CONTROL = st.one_of(
    *(command(name) for name in ("MULTI", "MULTI", "EXEC", "EXEC", "DISCARD", "UNWATCH")), command("WATCH", KEYS)
)


@pytest.fixture(scope="module")
def ports(node: LocalCluster) -> Iterator[tuple[int, int]]:
    with redis_server() as port:
        yield node.ports(0)["native"], port


def compare(ports: tuple[int, int], requests: list[Request], *, is_pipelined: bool) -> None:
    in_a_year = wall_ms() // 1_000 + 365 * 86_400

    def timeless(word: Any, place: int) -> Any:
        """Replace time arguments so that replies do not depend on the clocks: no key expires during the test, and no
        two TTLs are equal.
        """
        if word in TTLS:
            return 1_000 * int(word) + 100_003 * place
        return in_a_year if word == "in a year" else word

    requests = [tuple(timeless(word, place) for word in request) for place, request in enumerate(requests)]
    answers, began_ms = [], wall_ms()
    for port in ports:
        wire = Wire(port)
        try:
            assert wire.ask("FLUSHALL") == b"OK"
            answers.append(wire.ask_all(requests) if is_pipelined else [wire.ask(*request) for request in requests])
        finally:
            wire.close()
    is_same = partial(are_alike, tolerance_ms=30_000 + wall_ms() - began_ms)
    queued: list[Request] = []
    for request, ours, theirs in zip(requests, *answers, strict=True):
        name = str(request[0]).lower()
        if theirs == b"QUEUED":
            queued.append(request)
        elif name == "exec" and isinstance(theirs, list) and isinstance(ours, list) and len(ours) == len(theirs):
            for one, of_ours, of_theirs in zip(queued, ours, theirs, strict=True):
                assert is_same(one, of_ours, of_theirs), f"{one}, in {requests}: {of_ours!r}, but Redis {of_theirs!r}"
            queued = []
            continue
        elif name in ("exec", "discard"):
            queued = []
        assert is_same(request, ours, theirs), f"{request}, in {requests}: {ours!r}, but Redis {theirs!r}"


def are_alike(request: Request, ours: Any, theirs: Any, tolerance_ms: int) -> bool:
    name = str(request[0]).lower()
    if name in TIMED and isinstance(ours, int) and isinstance(theirs, int) and theirs > 0:
        return abs(ours - theirs) <= (tolerance_ms if name.startswith("p") else tolerance_ms / 1_000)
    return bool(ours == theirs)


QUICK = settings(max_examples=150, deadline=None, suppress_health_check=list(HealthCheck))


@QUICK
@given(requests=st.lists(PLAIN | command("DBSIZE"), min_size=1, max_size=12), is_pipelined=st.booleans())
def test_commands_answer_as_those_of_redis(ports: tuple[int, int], requests: list[Request], is_pipelined: bool) -> None:
    compare(ports, requests, is_pipelined=is_pipelined)


@QUICK
@given(requests=st.lists(PLAIN | CONTROL | CONTROL, min_size=3, max_size=16), is_pipelined=st.booleans())
def test_transactions_answer_as_those_of_redis(
    ports: tuple[int, int], requests: list[Request], is_pipelined: bool
) -> None:
    compare(ports, requests, is_pipelined=is_pipelined)


@QUICK
@given(requests=st.lists(OF_HASHES, min_size=1, max_size=12), is_pipelined=st.booleans())
def test_hashes_answer_as_those_of_redis(ports: tuple[int, int], requests: list[Request], is_pipelined: bool) -> None:
    compare(ports, requests, is_pipelined=is_pipelined)


def test_subscribing_answers_as_that_of_redis(ports: tuple[int, int]) -> None:
    """Each command is listed with the number of its replies."""
    steps: list[tuple[Request, int]] = [
        (("UNSUBSCRIBE",), 1),
        (("SUBSCRIBE", "a", "b", "a"), 3),
        (("PSUBSCRIBE", "c*"), 1),
        (("GET", "a"), 1),
        (("PING",), 1),
        (("PING", "x"), 1),
        (("UNSUBSCRIBE", "b", "none"), 2),
        (("UNSUBSCRIBE",), 1),
        (("PUNSUBSCRIBE",), 1),
        (("PING",), 1),
        (("SUBSCRIBE", "a"), 1),
        (("RESET",), 1),
        (("GET", "none"), 1),
    ]
    answers = []
    for port in ports:
        wire = Wire(port)
        found = []
        for request, count in steps:
            wire.socket.sendall(encoded(*request))
            found += [wire.receive() for _ in range(count)]
        answers.append(found)
        wire.close()
    assert answers[0] == answers[1]


GROUPS = ("string", "hash", "generic", "transactions", "scripting", "pubsub", "connection", "server")
FEWER_ARGUMENTS = {"CLIENT KILL", "CLIENT LIST", "COMMAND GETKEYS", "COMMAND LIST"}


def hints(port: int) -> dict[str, str]:
    """The arguments that redis-cli shows for each command."""
    found: dict[str, str] = {}
    for group in GROUPS:
        done = subprocess.run(["redis-cli", "-p", str(port), "help", f"@{group}"], capture_output=True, check=True)
        found |= dict(re.findall(r"\x1b\[1m(.+?)\x1b\[0m \x1b\[90m(.*?)\x1b\[0m", done.stdout.decode()))
    return found


def test_redis_cli_shows_the_same_arguments(ports: tuple[int, int]) -> None:
    here, there = map(hints, ports)
    common = (here.keys() & there.keys()) - FEWER_ARGUMENTS
    assert {"SET", "EVAL", "CONFIG GET"} <= common
    assert {name: here[name] for name in common} == {name: there[name] for name in common}
