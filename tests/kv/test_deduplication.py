"""Idempotency keys: a retried write gets the stored result, and has no further effect."""

from __future__ import annotations

import pytest

from tests.kv.node import FINGERPRINT, Node, as_decoded, by_key
from vaultdb import limits
from vaultdb.kv import commands
from vaultdb.kv.encoding import rows
from vaultdb.kv.failures import MESSAGES
from vaultdb.kv.machine import DONE, FAILED, REFUSED

ADD = commands.increment(b"n", 1)
DAY_MS = limits.IDEMPOTENCY_TTL_MS


@pytest.fixture
def node() -> Node:
    return Node()


def test_a_command_sent_twice_is_executed_once(node: Node) -> None:
    assert node.do(ADD, once=by_key(b"order-1")) == [DONE, 1, 1, 1, False]
    node.restart()
    assert node.do(ADD, once=by_key(b"order-1")) == [DONE, 1, 1, 1, True]
    assert node.do(ADD, once=by_key(b"order-2")) == [DONE, 2, 1, 2, False]


def test_the_reply_is_stored_in_the_same_write_as_its_effect() -> None:
    """If they were written separately, a crash in between would let the retry execute again.

    Planted bug: the bookkeeping rows of one write are stored with the next write.
    """
    node = Node()
    node.machine.begin(1, 0)
    node.machine.apply(as_decoded([[1, ADD, by_key(b"order-1")]]))
    assert node.store.bookkeeping == {}
    node.machine.write()
    assert node.value(b"n") == b"1"
    assert b"\x02korder-1" in node.store.bookkeeping


def test_another_command_under_the_same_key_is_a_mismatch(node: Node) -> None:
    node.do(ADD, once=by_key(b"order-1"))
    assert node.code(ADD, once=by_key(b"order-1", b"g" * 16)) == "idempotency_mismatch"
    assert node.do(ADD, once=by_key(b"order-1"))[4] is True, "the mismatch is not kept"


def test_a_failure_is_kept_for_a_retry(node: Node) -> None:
    bounded = commands.increment(b"n", 1, None, 0)
    assert node.code(bounded, once=by_key(b"order-1")) == "out_of_range"
    node.do(commands.put([(b"n", b"-5")]))
    assert node.do(bounded, once=by_key(b"order-1"))[4] is True
    assert node.value(b"n") == b"-5"


def test_idempotency_keys_expire_after_a_day_of_log_time(node: Node) -> None:
    node.do(ADD, once=by_key(b"order-1"), at=1_000)
    assert node.machine.next_due_ms == 1_000 + DAY_MS
    assert node.do(ADD, once=by_key(b"order-1"), at=1_000 + DAY_MS - 1)[4] is True
    assert node.do(ADD, once=by_key(b"order-1"), at=1_000 + DAY_MS) == [DONE, 2, 1, 2, False]
    assert node.machine.next_due_ms == 1_000 + 2 * DAY_MS, "a retry does not prolong"


def test_the_oldest_key_is_evicted_when_there_are_too_many(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the newest key is evicted, or none is."""
    monkeypatch.setattr(limits, "IDEMPOTENCY_KEYS_MAX", 3)
    for number, key in enumerate([b"z", b"y", b"x", b"w", b"v"]):
        node.do(ADD, once=by_key(key), at=1_000 + number)
    kept = {key for key in node.store.bookkeeping if key.startswith(b"\x02k")}
    assert kept == {b"\x02kx", b"\x02kw", b"\x02kv"}
    assert node.machine.next_due_ms == 1_002 + DAY_MS
    assert node.store.bookkeeping[b"\x02ck"] == (3).to_bytes(8, "big")
    assert node.do(ADD, once=by_key(b"z"))[4] is False


def test_large_replies_count_more_toward_the_limit(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: a million idempotency keys can each store a result of 64 KiB."""
    monkeypatch.setattr(limits, "IDEMPOTENCY_KEYS_MAX", 10)
    node.do(commands.put([(b"large", b"x" * 4_000)]))
    get = commands.txn([], [commands.op_get(b"large")])
    for number in range(9):
        node.do(get, once=by_key(b"%d" % number), at=1_000)
    kept = {key for key in node.store.bookkeeping if key.startswith(b"\x02k")}
    assert kept == {b"\x02k6", b"\x02k7", b"\x02k8"}
    node.entry(at=1_000 + DAY_MS)
    assert node.store.bookkeeping == {b"\x02ck": bytes(8)}, "and go with what they counted for"


def test_a_retryable_error_is_not_stored(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: a client that retries as instructed gets the same stored error for a day."""
    monkeypatch.setattr(limits, "LEASES_MAX", 1)
    node.do(commands.lease_grant(1, 5_000))
    grant = commands.lease_grant(2, 5_000)
    assert node.code(grant, once=by_key(b"again")) == "too_many"
    node.do(commands.lease_revoke(1))
    assert node.do(grant, once=by_key(b"again"))[0] == DONE


def test_eviction_counts_unwritten_replies(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "IDEMPOTENCY_KEYS_MAX", 2)
    node.entry(*([number, ADD, by_key(b"%d" % number)] for number in range(9)))
    kept = {key for key in node.store.bookkeeping if key.startswith(b"\x02k")}
    assert kept == {b"\x02k7", b"\x02k8"}
    assert len([key for key in node.store.bookkeeping if key.startswith(b"\x03")]) == 2


@pytest.mark.parametrize(
    "once",
    [
        None,
        7,
        b"key",
        [],
        [0],
        [0, b"", FINGERPRINT],
        [0, b"k" * 256, FINGERPRINT],
        [0, "k", FINGERPRINT],
        [0, b"k", b"f" * 15],
        [0, b"k", FINGERPRINT, 1],
        [False, b"k", FINGERPRINT],
        [1, b"k", FINGERPRINT],
        [2, b"k", FINGERPRINT],
        [0, b"s", 1, 1, FINGERPRINT],
        [1, b"", 1, 1, FINGERPRINT],
        [1, b"s" * 65, 1, 1, FINGERPRINT],
        [1, b"s", 0, 1, FINGERPRINT],
        [1, b"s", 1, 0, FINGERPRINT],
        [1, b"s", True, 1, FINGERPRINT],
        [1, b"s", 1, 1.0, FINGERPRINT],
        [1, b"s", 2**63, 1, FINGERPRINT],
        [1, b"s", 1, 1, "f" * 16],
    ],
    ids=repr,
)
def test_a_malformed_idempotency_key_is_refused(node: Node, once: object) -> None:
    node.do(commands.session_open(b"s", 10_000))
    rows = dict(node.store.bookkeeping)
    assert node.entry([1, ADD, once]) == [[1, REFUSED, 0, 0]]
    assert (node.store.data, node.store.bookkeeping) == ({}, rows)


def test_a_malformed_command_is_refused_and_not_kept(node: Node) -> None:
    assert node.do([99, b"?"], once=by_key(b"order-1")) == [REFUSED, 0, 0]
    assert node.store.bookkeeping == {}


def test_a_stored_reply_has_a_size_limit(node: Node) -> None:
    """The size of a stored result is limited. This tests the limit and one byte more."""
    size = limits.ANSWER_BYTES_MAX
    node.do(commands.put([(b"a", bytes(size)), (b"b", bytes(size + 1))]))
    assert node.do(commands.txn([], [commands.op_get(b"a")]), once=by_key(b"1"))[0] == DONE
    too_much = commands.txn([], [commands.op_put(b"x", b""), commands.op_get(b"b")])
    assert node.code(too_much, once=by_key(b"2")) == "answer_too_large"
    assert node.do(too_much)[0] == DONE, "without a key the answer is not kept, and has another limit"


def test_a_failure_stores_its_code_and_the_message_is_looked_up(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the error message is stored, so two versions of the program write different bytes."""
    bounded = commands.increment(b"n", 1, None, 0)
    first = node.do(bounded, once=by_key(b"order-1"))
    packed = node.store.bookkeeping[rows.idempotency_key(b"order-1")]
    assert rows.parse_answer(packed, has_deadline=True)[2] == [FAILED, 0, 0, "out_of_range"]
    assert first[3][2] == {"key": b"n", "value": 0, "by": 1, "max": 0}
    monkeypatch.setitem(MESSAGES, "out_of_range", "said in other words")
    again = node.do(bounded, once=by_key(b"order-1"))
    assert again == [*first[:3], ["out_of_range", "said in other words", {}], True]
