"""A large transaction is replicated in pieces, and has the outcome of an ordinary one."""

from __future__ import annotations

import asyncio

import pytest

from tests.api.links import ScriptedNode, scripted, turn
from tests.kv.node import Node
from vaultdb.api.gateway import pieces
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.results import WriteResult
from vaultdb.errors import IdempotencyMismatch, InsufficientStorage, Unavailable, Unknown
from vaultdb.kv import commands as c
from vaultdb.kv.encoding import rows
from vaultdb.kv.failures import TOO_MUCH_AT_ONCE
from vaultdb.versions import NEWEST
from vaultdb.wire import ipc
from vaultdb.wire.codec import unpack


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pieces, "PIECE_BYTES", 100)


def large(prefix: bytes, value: bytes = b"v" * 30) -> c.Txn:
    keys = [b"%b%d" % (prefix, number) for number in range(10)]
    return c.txn([c.compare_revision(key, 0) for key in keys], [c.op_put(key, value) for key in keys], large=True)


def propose(node: ScriptedNode, commands, keys=None) -> asyncio.Future:
    future = asyncio.get_running_loop().create_future()
    node.gateway.propose(commands, future.set_result, keys, by="alice")
    return future


async def serve(node: ScriptedNode, replica: Node, proposals: int = 1_000) -> None:
    """Apply each proposal as one entry."""
    await turn()
    while node.consensus.sent and proposals:
        node.storage.send(ipc.Results, replica.entry(*unpack(node.consensus.sent.pop(0).payload)))
        proposals -= 1
        await turn()


def stored_pieces(replica: Node) -> list:
    return replica.store.rows_in(rows.PIECES, rows.PIECES_END, 1)


@scripted
async def test_the_outcome_is_that_of_an_ordinary_transaction(node: ScriptedNode) -> None:
    replica, twin = Node(in_use=NEWEST), Node(in_use=NEWEST)
    for _ in ("succeeds", "fails"):
        pending = [propose(node, [large(b"a"), c.delete([b"a0"])])]
        await serve(node, replica)
        pending.append(propose(node, [c.Txn(*large(b"a")), c.delete([b"a0"])]))
        await serve(node, twin)
        assert await pending[0] == await pending[1]
    assert (replica.store.data, replica.store.events) == (twin.store.data, twin.store.events)
    assert (len(replica.store.data), stored_pieces(replica)) == (9, [])


@scripted
async def test_transactions_that_arrive_together_all_commit(node: ScriptedNode) -> None:
    replica = Node(in_use=NEWEST)
    pending = [propose(node, [large(prefix), c.delete([b"message"])]) for prefix in (b"a", b"b", b"c")]
    await serve(node, replica)
    assert [(outcome.revision, outcome.succeeded) for outcome, _ in await asyncio.gather(*pending)] == [
        (revision, True) for revision in (1, 2, 3)
    ]


@scripted
async def test_a_resend_gets_the_stored_result(node: ScriptedNode) -> None:
    replica, outcomes = Node(in_use=NEWEST), []
    for value in (b"1" * 30, b"1" * 30, b"2" * 30):
        assert not stored_pieces(replica)
        pending = propose(node, [large(b"a", value)], [IdempotencyKey(b"once")])
        await serve(node, replica)
        outcomes += await pending
    first, second, other = outcomes
    assert first.succeeded
    assert second == first._replace(replayed=True)
    assert type(other) is IdempotencyMismatch


@scripted
async def test_a_lost_piece_is_sent_again_or_changes_nothing(node: ScriptedNode) -> None:
    cases = [([Unknown], WriteResult), ([Unknown] * 2, Unavailable), ([InsufficientStorage], InsufficientStorage)]
    for errors, expected in cases:
        replica, pending = Node(in_use=NEWEST), propose(node, [large(b"a"), c.delete([b"message"])])
        await serve(node, replica, 2)
        for error in errors:
            batch, *_, payload = node.consensus.take(ipc.Propose)
            replica.entry(*unpack(payload))
            node.consensus.send(ipc.Rejected, batch, error.code, "no", None)
            await turn()
        await serve(node, replica)
        assert [*map(type, await pending)] == [expected] * 2
        assert len(replica.store.data) == (10 if expected is WriteResult else 0)


@scripted
async def test_a_write_that_found_no_room_in_its_entry_is_rechecked_before_it_is_repeated(node: ScriptedNode) -> None:
    replica, checks, outcomes = Node(in_use=NEWEST), [], []
    node.gateway.propose([c.put([(b"a", b"1")])], outcomes.extend, recheck=checks.append)
    await turn()
    ((number, _),) = unpack(node.consensus.sent.pop().payload)
    node.storage.send(ipc.Results, [[number, ipc.FAILED, 0, 0, [TOO_MUCH_AT_ONCE, "no room", {}]]])
    await turn()
    assert not node.consensus.sent
    checks.pop()()
    await serve(node, replica)
    assert [outcome.revision for outcome in outcomes] == [1]
