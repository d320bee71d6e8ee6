"""The parser finds requests however their bytes are split, and allocates no memory for announced lengths."""

from __future__ import annotations

import random
from itertools import pairwise

import pytest

from tests.api.resp.wire import encoded
from vaultdb import limits
from vaultdb.api.resp.parser import RespParser, RespProtocolError, RespRequest, keys_of_gets, split_inline


def read(*pieces: bytes) -> tuple[list[RespRequest], str]:
    """Return the parsed requests, and the protocol error that follows them, if any."""
    reader, requests = RespParser(), list[RespRequest]()
    try:
        for piece in pieces:
            reader.feed(piece, requests)
    except RespProtocolError as fault:
        return requests, str(fault)
    return requests, "unfinished" if reader.unfinished_bytes else ""


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(4))
def test_requests_can_be_split_at_any_byte(seed: int) -> None:
    """Some values look like headers of oversized arrays. Such bytes must be rejected only outside a value."""
    rng = random.Random(seed)
    parts = (b"GET", b"x\n*2000000\r\n*99999999999\r\n", b"", b"\r\n*1234567\r\n" * 3, b"*1000000", b"\n", b"$12")
    for _ in range(3_000):
        requests = [rng.choices(parts, k=rng.randrange(1, 4)) for _ in range(rng.randrange(1, 5))]
        data = b"".join(encoded(*request) for request in requests)
        cuts = sorted({0, len(data), *(rng.randrange(1, len(data)) for _ in range(rng.randrange(4)))})
        pieces = [data[begin:end] for begin, end in pairwise(cuts)]
        assert read(*pieces) == (requests, ""), pieces


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(4))
def test_the_fast_path_for_gets_agrees_with_the_parser(seed: int) -> None:
    """Promise: the fast path accepts only bytes that the parser would read as the same GETs."""
    rng = random.Random(seed)
    recognised = 0
    for _ in range(20_000):
        odd_keys = (b"k", b"$3", b"%b", b"a\r\n", b"\r", b"", encoded("GET", "k"))
        keys = rng.choices((*odd_keys, *(b"x" * size for size in (9, 10, 99, 500, 501))), k=rng.choice((1, 1, 2, 3)))
        data = bytearray(b"".join(encoded(rng.choice(("GET", "GET", "GET", "get", "SET")), key) for key in keys))
        for _ in range(rng.choice((0, 0, 1, 2))):
            at = rng.randrange(len(data) + 1)
            data[at : at + rng.randrange(2)] = rng.choice((b"", b"1", b"0", b"\r", b"\n", b"$", bytes(data[:40])))
        found = keys_of_gets(bytes(data))
        if found is not None:
            recognised += 1
            assert read(bytes(data)) == ([[b"GET", key] for key in found], ""), data
        elif all(0 < len(key) <= 500 and b"\r" not in key for key in keys):
            assert data != b"".join(encoded("GET", key) for key in keys), data
    assert recognised > 2_000


PING = encoded("PING")


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(4))
def test_lines_and_arrays_follow_one_another_in_any_order(seed: int) -> None:
    """Promise: this works as in Redis, however the bytes are split. `redis-cli --pipe` ends its input with an empty
    line and an array. Catches: a line after an array in the same packet was refused.
    """
    rng = random.Random(seed)
    for _ in range(2_000):
        requests, data = list[RespRequest](), b""
        for _ in range(rng.randrange(1, 7)):
            words = rng.choices((b"GET", b"PING", b"a*12", b"%7", b"x" * 1_100), k=rng.randrange(4))
            is_array = rng.randrange(2)
            data += encoded(*words) if is_array else b" ".join(words) + rng.choice((b"\r\n", b"\n"))
            if words:
                requests.append(words)
        cuts = sorted({0, len(data), *(rng.randrange(1, len(data)) for _ in range(rng.randrange(4)) if len(data) > 1)})
        pieces = [data[begin:end] for begin, end in pairwise(cuts)]
        assert read(*pieces) == (requests, ""), pieces


@pytest.mark.long
def test_many_inline_commands_between_arrays_are_parsed_quickly() -> None:
    """Promise: hiredis is not fed all the remaining input again after each line."""
    count = 10_000
    assert read((PING + b"\r\n") * count) == ([[b"PING"]] * count, "")


@pytest.mark.parametrize(
    "pieces",
    [
        (b"*2000000000\r\n",),
        (b"*20", b"00000000\r\n"),
        (b"PING\r\n*2000000000\r\n",),
        (PING + b"*2000000000\r\n",),
        (PING + b"*", b"2000000000\r\n"),
        (b"*2\r\n*2000000000\r\n",),
        (b"*2\r\n$3\r\nGET\r", b"\n%2000000000\r\n"),
        (b"*%d\r\n" % (limits.REDIS_ARGUMENTS_MAX + 1),),
        (b"*1\r\n$4\r\nPING..*2000000000\r\n",),
        (b"*1\r\n$4\r\nPING..*20", b"00000000\r\n"),
    ],
)
def test_an_oversized_array_is_refused_before_allocation(pieces: tuple[bytes, ...]) -> None:
    """Catches: hiredis would allocate a list of the announced length, even after a value with an invalid end."""
    assert read(*pieces)[1] == "invalid multibulk length: a command can have at most 99999 arguments"


def test_as_many_arguments_as_allowed() -> None:
    request = [b"DEL"] + [b"k"] * (limits.REDIS_ARGUMENTS_MAX - 1)
    assert read(encoded(*request)) == ([request], "")


@pytest.mark.parametrize(
    ("data", "fault"),
    [
        (b"*1\r\n:1\r\n", "expected an array of bulk strings"),
        (b"*1\r\n*1\r\n$1\r\na\r\n", "expected an array of bulk strings"),
        (b"$0\r\n\r\nPING\r\n", "expected an array of bulk strings"),
        (b"*1\r\n$-5\r\n", "invalid bulk length"),
        (b"*x\r\n", "invalid multibulk length"),
        (b"*1\r\nabc\r\n", "expected '$', got 'a'"),
        (b'GET "a\r\n', "unbalanced quotes in request"),
        (b"a" * (limits.REDIS_INLINE_BYTES_MAX + 1), "too big inline request: a line can have at most 65536 bytes"),
    ],
)
def test_an_error_is_reported_after_the_valid_requests_before_it(data: bytes, fault: str) -> None:
    assert read(PING, data) == ([[b"PING"]], fault)


@pytest.mark.parametrize("line", [b"FLUSHALL\r\n", b"\n", b":1\r\n"])
def test_an_inline_command_inside_a_request_is_an_error(line: bytes) -> None:
    """Catches: after a complete request, the parser forgot one that was split between two of its elements."""
    requests, fault = read(PING + b"*2\r\n$3\r\nGET\r\n", line)
    assert requests == [[b"PING"]]
    assert fault.startswith("expected ")


def test_a_stray_bulk_string_is_not_an_inline_command() -> None:
    """Catches: a stray bulk string was taken for a command after a line, and for an error at the beginning."""
    fault = "expected an array of bulk strings"
    assert read(b"PING\r\n", b"$1\r\na\r\n") == read(b"PING\r\n$1\r\na\r\n") == ([[b"PING"]], fault)


def test_command_size_is_limited() -> None:
    piece = b"x" * limits.MIB
    head = b"*2\r\n$3\r\nGET\r\n$500000000\r\n"
    assert "exceeds the limit" in read(head, *[piece] * (limits.REDIS_REQUEST_BYTES_MAX // limits.MIB))[1]


def test_inline_commands() -> None:
    assert read(b"PING\r\nset a 'b c'\r\n\r\n" + encoded("GET", "a")) == (
        [[b"PING"], [b"set", b"a", b"b c"], [b"GET", b"a"]],
        "",
    )
    assert read(b"GE", b"T a\n") == ([[b"GET", b"a"]], "")
    assert read(b"GET a") == ([], "unfinished")
    assert list(split_inline(rb"""a "b\x41\n\"" 'c\'d' "" """)) == [b"a", b'bA\n"', b"c'd", b""]
    assert read(b"*0\r\n*-1\r\n" + PING) == ([[b"PING"]], "")
