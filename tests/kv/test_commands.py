"""The builders accept commands up to every limit, and name the limit that a command exceeds."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vaultdb import limits
from vaultdb.errors import BadRequest, TooLarge
from vaultdb.kv import commands
from vaultdb.kv.validation import is_valid_command
from vaultdb.wire.codec import pack, unpack

BIG = 2**63 - 1

AT_THE_LIMIT: list[Callable[[], commands.Command]] = [
    lambda: commands.put([(b"k" * limits.KEY_BYTES_MAX, b"v" * limits.VALUE_BYTES_MAX)]),
    lambda: commands.put([(b"%d" % number, b"") for number in range(limits.COMMAND_OPERATIONS_MAX)]),
    lambda: commands.put([(b"k", b"v")], ttl_ms=limits.TTL_MS_MAX),
    lambda: commands.put([(b"k", b"v")], lease=BIG),
    lambda: commands.txn([], [commands.op_get(b"k")] * limits.COMMAND_OPERATIONS_MAX),
    lambda: commands.txn([commands.compare_exists(b"k")], []),
    lambda: commands.increment(b"k", -(2**63), -(2**63), BIG),
    lambda: commands.delete_range(b"", b"", limits.COMMAND_OPERATIONS_MAX),
    lambda: commands.lease_grant(BIG, limits.TTL_MS_MAX),
    lambda: commands.lease_keep(1),
    lambda: commands.lease_revoke(1),
    lambda: commands.session_open(b"s" * limits.SESSION_BYTES_MAX, limits.SESSION_TTL_MS_MIN),
    lambda: commands.session_open(b"s", limits.SESSION_TTL_MS_MAX),
    lambda: commands.session_keep(b"s"),
    lambda: commands.session_close(b"s"),
    lambda: commands.txn(
        [commands.compare_revision(b"k", 0), commands.compare_value(b"k", b"v", commands.GREATER)],
        [commands.op_put(b"k", b"v", ttl_ms=5), commands.op_put(b"k", b"v", lease=5), commands.op_put(b"k", b"v")],
        [commands.op_delete(b"k"), commands.op_increment(b"k", 1, 0)],
    ),
]


@pytest.mark.parametrize("make", AT_THE_LIMIT)
def test_commands_at_the_limits_are_valid(make: Callable[[], commands.Command]) -> None:
    assert is_valid_command(unpack(pack(make())))


@pytest.mark.parametrize(
    ("make", "error", "names"),
    [
        (lambda: commands.put([(b"k" * (limits.KEY_BYTES_MAX + 1), b"")]), TooLarge, "4096"),
        (lambda: commands.put([(b"", b"")]), BadRequest, "key is empty"),
        (lambda: commands.put([(b"k", b"v" * (limits.VALUE_BYTES_MAX + 1))]), TooLarge, "1048576"),
        (lambda: commands.put([]), BadRequest, "no key"),
        (lambda: commands.put([(b"k", b"v")], ttl_ms=1, lease=1), BadRequest, "not both"),
        (lambda: commands.put([(b"k", b"v")], ttl_ms=-1), BadRequest, "ttl_ms is -1"),
        (lambda: commands.put([(b"k", b"v")], ttl_ms=limits.TTL_MS_MAX + 1), BadRequest, "ttl_ms"),
        (lambda: commands.op_put(b"k", b"v", lease=2**63), BadRequest, "lease"),
        (lambda: commands.txn([], [], []), BadRequest, "no key"),
        (lambda: commands.txn([], [commands.op_get(b"k")] * (limits.COMMAND_OPERATIONS_MAX + 1)), TooLarge, "10000"),
        (lambda: commands.txn([], [commands.op_put(b"k", bytes(limits.VALUE_BYTES_MAX))] * 4), TooLarge, "4194304"),
        (lambda: commands.compare_revision(b"k", -1), BadRequest, "revision is -1"),
        (lambda: commands.compare_value(b"k", b"v", 6), BadRequest, "operator code 6"),
        (lambda: commands.compare_exists(b"k", 1), BadRequest, "true or false, not 1"),  # type: ignore[arg-type]
        (lambda: commands.increment(b"k", 2**63), BadRequest, "delta"),
        (lambda: commands.increment(b"k", True), BadRequest, "delta"),
        (lambda: commands.increment(b"k", 1, 2, 1), BadRequest, "minimum 2 is above"),
        (lambda: commands.increment(b"k", 1, b"10.5", b"9.5"), BadRequest, "minimum 10.5 is above"),
        (lambda: commands.put([(b"k", limits.COLLECTION_MARKER + b"}")]), BadRequest, "summary of a Redis collection"),
        (lambda: commands.increment(b"k", 1, None, 2**63), BadRequest, "maximum"),
        (lambda: commands.delete_range(b"b", b"b"), BadRequest, "empty"),
        (lambda: commands.delete_range(b"", b"", 0), BadRequest, "limit is 0"),
        (lambda: commands.delete_range(b"", b"", limits.COMMAND_OPERATIONS_MAX + 1), TooLarge, "10000"),
        (lambda: commands.delete_range(b"k" * (limits.KEY_BYTES_MAX + 1), b""), TooLarge, "4096"),
        (lambda: commands.lease_grant(0, 1), BadRequest, "lease id is 0"),
        (lambda: commands.lease_grant(1, 0), BadRequest, "ttl_ms is 0"),
        (lambda: commands.session_open(b"", 10_000), BadRequest, "not 0"),
        (lambda: commands.session_open(b"s" * (limits.SESSION_BYTES_MAX + 1), 10_000), BadRequest, "not 65"),
        (lambda: commands.session_open(b"s", limits.SESSION_TTL_MS_MIN - 1), BadRequest, "from 10000"),
        (lambda: commands.session_open(b"s", limits.SESSION_TTL_MS_MAX + 1), BadRequest, "to 86400000"),
    ],
)
def test_commands_over_a_limit_are_refused(make: Callable[[], Any], error: type[Exception], names: str) -> None:
    with pytest.raises(error, match=names):
        make()


@pytest.mark.parametrize(
    ("prefix", "end"), [(b"a", b"b"), (b"a\xff", b"b"), (b"a\xfe\xff\xff", b"a\xff"), (b"", b""), (b"\xff\xff", b"")]
)
def test_the_end_of_a_prefix(prefix: bytes, end: bytes) -> None:
    assert commands.end_of_prefix(prefix) == end


@given(st.binary(max_size=3), st.binary(max_size=4))
def test_a_prefix_range_contains_exactly_the_keys_with_that_prefix(prefix: bytes, key: bytes) -> None:
    end = commands.end_of_prefix(prefix)
    assert (prefix <= key and (not end or key < end)) == key.startswith(prefix)


def test_a_transaction_keeps_its_types_through_msgpack() -> None:
    ops: list[commands.Op] = [
        commands.op_put(b"k", b"v", ttl_ms=5),
        commands.op_increment(b"k", 1),
        commands.op_expire(b"k", 5),
    ]
    sent = commands.txn([commands.compare_exists(b"k")], ops, [commands.op_get(b"k")])
    assert repr(commands.decode_txn(unpack(pack(sent)))) == repr(sent)


def test_a_large_transaction_has_a_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LARGE_TXN_BYTES_MAX", 100)
    commands.txn([], [commands.op_put(b"k", bytes(99))], large=True)
    with pytest.raises(TooLarge, match="101 bytes; the limit is 100"):
        commands.txn([], [commands.op_put(b"k", bytes(100))], large=True)
