"""The same calls return the same results on an in-memory node and on a real one."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.client.transports import know_no_ports
from vaultdb import Client
from vaultdb.client import Key
from vaultdb.errors import VaultError
from vaultdb.testing import MemoryNode, RealNode

pytestmark = pytest.mark.system

Call = tuple[str, Callable[[Client[bytes]], Any]]

KEYS = st.sampled_from(["a", "a/1", "a/2", "b", "ключ", "lock/l"])
VALUES = st.sampled_from([b"", b"1", b"-7", b"text", b"\xff\x00", b"9223372036854775807"])
REVISIONS = st.integers(0, 3)
"""The amount to subtract from a key's revision in a conditional write. With 0, the condition holds."""
NUMBERS = st.integers(-5, 5)
BOUNDS = st.none() | NUMBERS
PREFIXES = st.sampled_from(["", "a", "a/", "b", "none"])
LEASE_S = 600


def conditional_put(client: Client[bytes], key: str, value: bytes, ago: int) -> int:
    return client.put(key, value, if_revision=max(client.entry(key).revision - ago, 0))


def leased(client: Client[bytes], key: str, value: bytes) -> Any:
    with client.lease(LEASE_S) as lease:
        return client.put(key, value, lease=lease), client.entry(key)


def locked(client: Client[bytes], key: str) -> Any:
    with client.lock("l", ttl_s=LEASE_S, wait_s=0, owner="ann") as lock:
        return lock.token, client.txn(lock.held, then=Key(key).put(b"")), client.get("lock/l")


OPERATIONS = st.one_of(
    st.builds(lambda key, value: Key(key).put(value), KEYS, VALUES),
    st.builds(lambda key: Key(key).delete(), KEYS),
    st.builds(lambda key: Key(key).get(), KEYS),
    st.builds(lambda key, by, most: Key(key).increment(by, max=most), KEYS, NUMBERS, BOUNDS),
)
COMPARISONS = st.one_of(
    st.builds(lambda key: Key(key).missing, KEYS),
    st.builds(lambda key: Key(key).exists, KEYS),
    st.builds(lambda key, value: Key(key).value > value, KEYS, VALUES),
    st.builds(lambda key, revision: Key(key).revision < revision, KEYS, st.integers(0, 1_000)),
)


def call(method: str, *arguments: st.SearchStrategy[Any], **named: st.SearchStrategy[Any]) -> st.SearchStrategy[Call]:
    def make(given: tuple[Any, ...], options: dict[str, Any]) -> Call:
        def run(client: Client[bytes]) -> Any:
            found = getattr(client, method)(*given, **options)
            return list(found) if method == "scan" else found

        return f"{method}{given}{options}", run

    return st.builds(make, st.tuples(*arguments), st.fixed_dictionaries(named))


def own(function: Callable[..., Any], *arguments: st.SearchStrategy[Any]) -> st.SearchStrategy[Call]:
    return st.tuples(*arguments).map(
        lambda given: (f"{function.__name__}{given}", lambda client: function(client, *given))
    )


CALLS = st.one_of(
    call("put", KEYS, VALUES, ttl_s=st.sampled_from([None, LEASE_S])),
    call("put_many", st.dictionaries(KEYS, VALUES)),
    call("get_many", st.lists(KEYS)),
    call("delete", KEYS),
    call("delete_range", PREFIXES.filter(bool)),
    call("increment", KEYS, NUMBERS, min=BOUNDS, max=BOUNDS),
    call("txn", COMPARISONS, then=st.lists(OPERATIONS), otherwise=st.lists(OPERATIONS)),
    call("scan", PREFIXES, limit=st.none() | st.integers(1, 3), reverse=st.booleans(), keys_only=st.booleans()),
    call("snapshot", PREFIXES),
    call("diff", PREFIXES, from_revision=st.integers(1, 100)),
    own(conditional_put, KEYS, VALUES, REVISIONS),
    own(leased, KEYS, VALUES),
    own(locked, KEYS),
)


def outcome(client: Client[bytes], run: Callable[[Client[bytes]], Any]) -> Any:
    try:
        return run(client)
    except VaultError as error:
        return type(error), error.code, str(error), dict(error.about)


@pytest.fixture(scope="module")
def clients() -> Iterator[tuple[Client[bytes], Client[bytes]]]:
    """Clients of an in-memory node and a real node, which receive the same calls from their first revision on."""
    with MemoryNode() as imitation, RealNode() as node:
        real = Client(node.address)
        know_no_ports(real)  # use HTTP, because error details differ slightly on the native port
        yield Client(imitation.address), real


@pytest.mark.long
@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(calls=st.lists(CALLS, min_size=5, max_size=20))
def test_both_answer_alike(clients: tuple[Client[bytes], Client[bytes]], calls: list[Call]) -> None:
    begins = {client.delete_range(everything=True) and client.snapshot().revision for client in clients}
    assert len(begins) == 1
    for name, run in calls:
        imitated, real = (outcome(client, run) for client in clients)
        assert imitated == real, name
    first, last = (client.snapshot().revision for client in clients)
    assert first == last
    histories = []
    for client in clients:
        client.put("end", b"")
        with client.watch(from_revision=1) as changes:
            events = islice(changes, last + 1)
            histories.append([(event.revision, event.changes, event.deleted) for event in events])
    assert histories[0] == histories[1]
