"""Membership requests from the gateway to a scripted consensus process."""

from __future__ import annotations

import asyncio

from tests.api.conversation import turns
from tests.api.links import ScriptedNode, failure_of, scripted, turn
from vaultdb.api.gateway import administration, gateway
from vaultdb.errors import ChangeRefused, Unavailable, Unknown
from vaultdb.wire import ipc

CHANGES = [{"change": "remove", "id": 3}]


@scripted
async def test_a_request_is_one_message_and_returns_the_reply_document(node: ScriptedNode) -> None:
    pending = asyncio.ensure_future(node.gateway.admin().change_members(CHANGES))
    await turn()
    number, deadline_ns, operation, argument = node.consensus.take(ipc.Admin)
    assert node.has_timeout(5_000, deadline_ns)
    assert (operation, argument) == ("change", CHANGES)
    node.consensus.send(ipc.Document, number, {"index": 7})
    assert await pending == {"index": 7}
    node.consensus.send(ipc.Document, number, {"index": 7})
    assert node.counters.stray == 1


@scripted
async def test_a_refusal_keeps_its_class(node: ScriptedNode) -> None:
    """Promise: the leader's 409, 503 and 504 errors reach the client as distinct errors."""
    for code, kind in (
        ("change_refused", ChangeRefused),
        ("not_leader", Unavailable),
        ("unavailable", Unavailable),
        ("unknown_outcome", Unknown),
    ):
        pending = asyncio.ensure_future(node.gateway.admin().change_members(CHANGES))
        await turn()
        number = node.consensus.take(ipc.Admin)[0]
        node.consensus.send(ipc.Rejected, number, code, "why", None)
        error = await failure_of(pending)
        assert isinstance(error, kind)
        assert (str(error), error.code) == ("why", code)


@scripted
async def test_on_timeout_a_change_is_unknown_and_a_query_is_unavailable(node: ScriptedNode) -> None:
    """Promise: a request that was sent, and may have taken effect, is never reported as rejected."""
    for request, kind in (
        (node.gateway.admin().change_members(CHANGES), Unknown),
        (node.gateway.admin().transfer_leadership(None), Unknown),
        (node.gateway.admin().upgrade(), Unknown),
        (node.gateway.members(), Unavailable),
    ):
        pending = asyncio.ensure_future(request)
        await turn()
        node.consensus.take(ipc.Admin)
        node.earlier(4_900)
        assert not pending.done()
        node.later(5_100)
        assert isinstance(await failure_of(pending), kind)


@scripted
async def test_an_unsent_change_is_unavailable(node: ScriptedNode) -> None:
    node.consensus.is_reachable = False
    pending = asyncio.ensure_future(node.gateway.admin().change_members(CHANGES))
    await turn()
    node.later(5_100)
    assert isinstance(await failure_of(pending), Unavailable)


@scripted
async def test_a_change_is_never_resent_but_a_query_is_retried(node: ScriptedNode) -> None:
    """Promise: a change is not resent if consensus restarts while it is in flight. Planted bug: the change has a
    `resend_after_ns`.
    """
    pending = asyncio.ensure_future(node.gateway.admin().change_members(CHANGES))
    question = asyncio.ensure_future(node.gateway.members())
    await turn()
    assert [message.argument for message in node.consensus.sent] == [CHANGES, None]
    node.consensus.sent.clear()
    node.consensus.die()
    node.consensus.come_back()
    number, _, operation, _ = node.consensus.take(ipc.Admin)
    assert operation == "members"
    node.consensus.send(ipc.Document, number, {"leader": 1})
    assert await question == {"leader": 1}
    node.later(5_100)
    assert isinstance(await failure_of(pending), Unknown)


@scripted
async def test_requests_in_flight_are_bounded_and_clients_do_not_wait_for_administration(node: ScriptedNode) -> None:
    """Planted bug: the member list shares a limit with changes, or the stale list with the leader's."""
    kinds = {
        "upgrade": (node.gateway.admin().upgrade, administration.REQUESTS_MAX),
        "members": (node.gateway.members, gateway.LEADER_QUERIES_MAX),
        "members_here": (lambda: node.gateway.members(is_stale=True), gateway.LOCAL_QUERIES_MAX),
    }
    pending = [asyncio.ensure_future(request()) for request, places in kinds.values() for _ in range(places + 1)]
    for expected in ([name for name, (_, places) in kinds.items() for _ in range(places)], [*kinds]):
        await turns()
        sent, node.consensus.sent = node.consensus.sent, []
        assert [message.operation for message in sent] == expected
        for message in sent:
            node.consensus.send(ipc.Document, message.batch, {})
    assert await asyncio.gather(*pending) == [{}] * len(pending)


@scripted
async def test_a_change_that_is_still_waiting_when_the_node_stops_is_rejected(node: ScriptedNode) -> None:
    upgrades = [asyncio.ensure_future(node.gateway.admin().upgrade()) for _ in range(administration.REQUESTS_MAX + 1)]
    await turn()
    node.gateway.close()
    errors = await asyncio.gather(*upgrades, return_exceptions=True)
    assert [*map(type, errors)] == [Unknown] * administration.REQUESTS_MAX + [Unavailable]


@scripted
async def test_a_stopping_node_ends_changes_as_unknown_and_rejects_new_ones(node: ScriptedNode) -> None:
    pending = asyncio.ensure_future(node.gateway.admin().change_members(CHANGES))
    await turn()
    node.gateway.close()
    assert isinstance(await failure_of(pending), Unknown)
    assert isinstance(await failure_of(node.gateway.members()), Unavailable)
