"""The history records the token or the cause that is responsible for each revision."""

from __future__ import annotations

import pytest

from tests.kv.node import Node, as_decoded, by_session
from vaultdb.kv import commands
from vaultdb.kv.store import LEASE_ENDED, LEASE_REVOKED, TTL_EXPIRED
from vaultdb.versions import COMMANDS_WITH_AUTHORS, FIRST, NEWEST


@pytest.fixture
def node() -> Node:
    return Node(in_use=NEWEST)


def put(key: bytes, **bound: int) -> commands.Command:
    return commands.put([(key, b"v")], **bound)


def authors(node: Node) -> list[object]:
    """Return the author or cause of each revision, or None where the event records neither."""
    return [event[3] if len(event) == 4 else None for event in node.store.events]


def test_an_author_applies_to_the_requests_that_follow_it(node: Node) -> None:
    node.do(commands.session_open(b"S", 10_000))
    node.entry(
        [1, put(b"a")],
        "ada",
        [2, put(b"b")],
        [3, put(b"c"), by_session(b"S", 1)],
        [4, put(b"d"), by_session(b"S", 2)],
        "bob",
        [5, commands.txn([], [commands.op_put(b"e", b"v")])],
        "",
        [6, commands.delete([b"a"])],
    )
    assert authors(node) == [None, "ada", "ada", "ada", "bob", None]


def test_an_author_applies_only_within_its_proposal(node: Node) -> None:
    """Planted bug: the next client's writes in the same entry are attributed to the previous client."""
    machine = node.machine
    machine.begin(1, 0)
    machine.apply(as_decoded(["ada", [1, put(b"a")]]))
    machine.apply(as_decoded([[2, put(b"b")]]), continues_proposal=True)
    machine.apply(as_decoded([[1, put(b"c")]]))
    machine.write()
    assert authors(node) == ["ada", "ada", None]


def test_automatic_deletions_record_their_cause(node: Node) -> None:
    node.do(commands.lease_grant(1, 100))
    node.do(commands.lease_grant(2, 100))
    for key, bound in ((b"a", {"lease": 1}), (b"b", {"ttl_ms": 100}), (b"c", {"lease": 2}), (b"d", {"ttl_ms": 90})):
        node.do(put(key, **bound))
    node.entry("ada", [1, commands.lease_revoke(2)])
    node.entry(at=200)
    assert [(event[2], *event[3:]) for event in node.store.events[4:]] == [
        ([b"c", None], [LEASE_REVOKED, "ada"]),
        ([b"d", None, b"b", None], TTL_EXPIRED),
        ([b"a", None], LEASE_ENDED),
    ]


def test_no_author_is_recorded_before_the_feature_is_enabled() -> None:
    node = Node(in_use=FIRST._replace(commands=COMMANDS_WITH_AUTHORS - 1))
    node.do(commands.lease_grant(1, 100))
    node.entry("ada", [1, put(b"a", lease=1)], [2, put(b"b", ttl_ms=100)])
    node.entry(at=200)
    node.do(commands.lease_grant(1, 100))
    node.entry("ada", [1, put(b"a", lease=1)], [2, commands.lease_revoke(1)])
    assert authors(node) == [None] * 5
