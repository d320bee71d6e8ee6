"""A malformed command must neither stop a replica nor be applied in part."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.kv.node import FINGERPRINT, Node, by_key, by_session
from vaultdb.kv import commands as c
from vaultdb.kv.machine import DONE, FAILED, REFUSED
from vaultdb.versions import NEWEST

OVER = 2**63

MALFORMED: list[Any] = [
    [c.PUT, [b"old", b"v"], 1],
    [c.PUT, [b"old", b"v"], 1, 1],
    [c.PUT, [b"old", b"v"], -1, 0],
    [c.PUT, [b"old", b"v"], 0, -1],
    [c.PUT, [b"old", b"v"], True, 0],
    [c.PUT, [b"old", b"v"], 1.0, 0],
    [c.PUT, [b"old", b"v"], None, 1],
    [c.PUT, [b"old", b"v"], 2**62 + 1, 0],
    [c.PUT, [b"old", b"v"], 0, OVER],
    [c.PUT, [b"old", b"v"], 1, 0, 0],
    [c.PUT, [b"old"], 1, 0],
    [c.PUT, b"s"],
    [c.PUT, [b"old", b"v"], b"root"],
    [c.PUT, [b"old", b"v"], 1, b"s"],
    [c.PUT, [b"old", b"v"], 1, 1, b"s"],
    [c.PUT, [b"old", b"v", b"n", b"3"], b"s"],
    [c.DELETE, [b"old"], 0, 0],
    [c.TXN],
    [c.TXN, [], []],
    [c.TXN, [], [], None],
    [c.TXN, [], [[c.PUT, b"old", b"v"]], [[c.PUT, b"old"]]],
    [c.TXN, [], [[c.PUT, b"old", b"v"], [c.PUT, b"", b"v"]], []],
    [c.TXN, [], [[c.PUT, b"old", b"v"], [c.PUT, b"old", b"v", 1, 1]], []],
    [c.TXN, [], [[c.PUT, b"old", b"v"], [c.PUT, b"old", b"v", 1]], []],
    [c.TXN, [], [[c.PUT, b"old", b"v"], [c.PUT, [b"old", b"v"]]], []],
    [c.TXN, [], [[c.DELETE, b"old"], [c.DELETE, [b"old"]]], []],
    [c.TXN, [], [[c.DELETE, b"old"], [c.GET]], []],
    [c.TXN, [], [[c.DELETE, b"old"], [c.GET, b"old", 1]], []],
    [c.TXN, [], [[c.DELETE, b"old"], [c.GET_REVISION, b"old", 1]], []],
    [c.TXN, [], [[c.DELETE, b"old"], [c.TXN, [], [], []]], []],
    [c.TXN, [], [[c.DELETE, b"old"], [c.LEASE_GRANT, 1, 5]], []],
    [c.TXN, [], [[c.DELETE, b"old"], [c.INCREMENT, b"n", 1]], []],
    [c.TXN, [], [[c.DELETE, b"old"], [c.INCREMENT, b"n", OVER, None, None]], []],
    [c.TXN, [b"old"], [[c.DELETE, b"old"]], []],
    [c.TXN, [[b"old", c.REVISION, c.EQUAL]], [[c.DELETE, b"old"]], []],
    [c.TXN, [[b"old", c.REVISION, c.EQUAL, b"1"]], [[c.DELETE, b"old"]], []],
    [c.TXN, [[b"old", c.REVISION, 4, 1]], [[c.DELETE, b"old"]], []],
    [c.TXN, [[b"old", c.REVISION, -1, 1]], [[c.DELETE, b"old"]], []],
    [c.TXN, [[b"old", c.REVISION, c.EQUAL, OVER]], [[c.DELETE, b"old"]], []],
    [c.TXN, [[b"old", c.VALUE, c.EQUAL, 1]], [[c.DELETE, b"old"]], []],
    [c.TXN, [[b"old", c.VALUE, c.LESS, "1"]], [[c.DELETE, b"old"]], []],
    [c.TXN, [[b"old", c.EXISTS, c.NOT_EQUAL, False]], [[c.DELETE, b"old"]], []],
    [c.TXN, [[b"old", c.EXISTS, c.EQUAL, 1]], [[c.DELETE, b"old"]], []],
    [c.TXN, [[b"old", 3, c.EQUAL, True]], [[c.DELETE, b"old"]], []],
    [c.TXN, [[b"", c.EXISTS, c.EQUAL, True]], [], [[c.DELETE, b"old"]]],
    [c.INCREMENT, b"old", 1],
    [c.INCREMENT, b"", 1, None, None],
    [c.INCREMENT, b"n", OVER, None, None],
    [c.INCREMENT, b"n", True, None, None],
    [c.INCREMENT, b"n", 1, -OVER - 1, None],
    [c.INCREMENT, b"n", 1, None, b"9"],
    [c.DELETE_RANGE, b"", b""],
    [c.DELETE_RANGE, b"", b"", 0],
    [c.DELETE_RANGE, b"", None, 1],
    [c.DELETE_RANGE, b"", b"", True],
    [c.LEASE_GRANT, 0, 5],
    [c.LEASE_GRANT, 1],
    [c.LEASE_GRANT, 1, 0],
    [c.LEASE_GRANT, OVER, 5],
    [c.LEASE_GRANT, b"1", 5],
    [c.LEASE_KEEP, 0],
    [c.LEASE_KEEP, 1, 5],
    [c.LEASE_REVOKE, None],
    [c.SESSION_OPEN, b"", 5],
    [c.SESSION_OPEN, b"s" * 65, 5],
    [c.SESSION_OPEN, b"s", 0],
    [c.SESSION_OPEN, "s", 5],
    [c.SESSION_KEEP, b""],
    [c.SESSION_CLOSE],
    [c.GET, b"old"],
]


def a_node() -> Node:
    """Return a node with every kind of state that a command might damage."""
    node = Node()
    node.do(c.put([(b"old", b"1"), (b"n", b"1")]))
    node.do(c.lease_grant(1, 5_000))
    node.do(c.put([(b"leased", b"v")], lease=1))
    node.do(c.put([(b"mortal", b"v")], ttl_ms=5_000))
    node.do(c.session_open(b"S", 10_000))
    return node


def image(node: Node) -> Any:
    return dict(node.store.data), dict(node.store.bookkeeping), list(node.store.events), node.machine.revision


@pytest.mark.parametrize("command", MALFORMED, ids=repr)
def test_a_malformed_command_changes_nothing(command: Any) -> None:
    """Planted bug: each operation is validated only when it is executed."""
    node = a_node()
    before = image(node)
    assert node.do(command) == [REFUSED, 3, 0]
    assert node.do(command, once=by_key(b"key")) == [REFUSED, 3, 0]
    assert node.do(command, once=by_session(b"S", 1), at=9_000)[0] == REFUSED
    assert image(node)[3] == 4, "only time has passed: the keys that were bound have expired"
    assert before[0].items() - image(node)[0].items() == {
        (b"leased", (b"v", 2, 0, 1)),
        (b"mortal", (b"v", 3, 5_000, 0)),
    }


LEAVES = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-2, 14),
    st.integers(-(2**63), 2**64 - 1),
    st.floats(allow_nan=False),
    st.sampled_from([b"", b"old", b"n", b"leased", b"mortal", b"S", FINGERPRINT, b"1"]),
    st.binary(max_size=3),
    st.text(max_size=2),
)
VALUES = st.recursive(
    LEAVES,
    lambda inner: st.lists(inner, max_size=5) | st.dictionaries(st.text(max_size=1), inner, max_size=2),
    max_leaves=9,
)

WHOLE: list[Any] = [
    [7, [c.PUT, [b"old", b"v", b"n", b"3"]]],
    [7, [c.PUT, [b"old", b"v"], 9, 0]],
    [7, [c.PUT, [b"old", b"v"], 0, 1]],
    [7, [c.DELETE, [b"old", b"leased"]], [0, b"key", FINGERPRINT]],
    [
        7,
        [
            c.TXN,
            [[b"old", c.REVISION, c.EQUAL, 1], [b"n", c.VALUE, c.NOT_EQUAL, b"2"], [b"n", c.EXISTS, c.EQUAL, True]],
            [[c.PUT, b"old", b"v"], [c.PUT, b"n", b"5", 0, 1], [c.DELETE, b"leased"], [c.GET, b"n"]],
            [[c.INCREMENT, b"n", 1, None, 5]],
        ],
        [1, b"S", 1, 1, FINGERPRINT],
    ],
    [7, [c.INCREMENT, b"n", 1, 0, None], [1, b"S", 2, 1, FINGERPRINT]],
    [7, [c.DELETE_RANGE, b"a", b"", 3]],
    [7, [c.LEASE_GRANT, 2, 9]],
    [7, [c.LEASE_REVOKE, 1]],
    [7, [c.SESSION_OPEN, b"T", 9]],
    [7, [c.SESSION_CLOSE, b"S"], [1, b"S", 3, 1, FINGERPRINT]],
]


def paths(item: Any) -> list[tuple[int, ...]]:
    """Return the index path of every element in nested lists."""
    if type(item) is not list:
        return [()]
    return [()] + [(place, *rest) for place, inner in enumerate(item) for rest in paths(inner)]


def replaced(item: Any, path: tuple[int, ...], value: Any, removes: bool) -> Any:
    if not path:
        return value
    inner = list(item)
    if removes and len(path) == 1:
        del inner[path[0]]
    else:
        inner[path[0]] = replaced(item[path[0]], path[1:], value, removes)
    return inner


@st.composite
def nearly_whole(draw: st.DrawFn) -> Any:
    """Draw a valid request in which one element is replaced or removed."""
    request = draw(st.sampled_from(WHOLE))
    return replaced(request, draw(st.sampled_from(paths(request))), draw(VALUES), draw(st.booleans()))


@given(st.one_of(nearly_whole(), nearly_whole(), st.lists(VALUES, max_size=4), VALUES))
@example([7, [c.TXN, [[b"old", c.VALUE, c.LESS, b""]], [], []]])
def test_no_decodable_input_crashes_a_replica_or_is_partly_applied(request: Any) -> None:
    """Planted bugs: an unchecked relation; a bool as a TTL; a 65-bit number in a row. Each raised an exception here."""
    check(request)


def check(request: Any) -> None:
    """Apply the request to two replicas, and check that they agree and that it is not partly applied."""
    node = a_node()
    before = image(node)
    results = node.entry(request)
    node.machine.begin(node.machine.applied_index + 1, 0)
    assert node.machine.apply(request) is not None, "the same as a list of requests"
    node.machine.revert()
    assert len(results) <= 1
    for _, outcome, revision, count, *_ in results:
        assert outcome in (DONE, REFUSED, FAILED)
        assert revision in (3, 4)
        assert (revision == 4) == (count > 0)
        if outcome == REFUSED:
            assert image(node) == before
        if outcome == FAILED:
            assert (node.store.data, node.store.events) == (before[0], before[2])
    if not results:
        assert image(node) == before
    twin = a_node()
    assert twin.entry(request) == results
    assert image(twin) == image(node)


@pytest.mark.parametrize("request_", WHOLE, ids=repr)
def test_the_unmutated_seed_requests_are_valid(request_: Any) -> None:
    ((_, outcome, *_),) = a_node().entry(request_)
    assert outcome == DONE


def test_operations_on_collections_survive_any_field() -> None:
    name, page = b"n" * 12, b"\xff" * 4 + b"n" * 17
    store = [c.STORE, b"k", b"v", name + page, 1, 0, 0]
    pages = [c.PAGES, b"k", name, name[:8], [name, page], b"", name, 0, False]
    for op in (store, pages):
        for at in range(1, len(op) + 1):
            for wrong in (None, True, -1, 1, OVER, b"", b"x", "text", [], [name], [b"x", page], [name, 1]):
                node = Node(in_use=NEWEST)
                outcome = node.do([c.TXN, [], [store, [*op[:at], wrong, *op[at + 1 :]]], []])[0]
                assert outcome == REFUSED or type(wrong) is type(op[at])
                assert bool(node.store.data) == (outcome == DONE)
                node.entry(at=100)
