"""Tests of a ticket whose commands take long to be committed."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from vaultdb.api.model.results import WriteResult
from vaultdb.api.resp.txn.tickets import TURN_MS, Ticket

IN_LINE = Mock(WriteResult, replayed=False, is_in_line=True, succeeded=True)


@pytest.fixture
def loop(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """An event loop whose time stands still."""
    fake = Mock(**{"time.return_value": 0.0})
    monkeypatch.setattr(asyncio, "get_running_loop", lambda: fake)
    return fake


@pytest.mark.parametrize(("latency_s", "turn_ms"), [(0.01, TURN_MS), (0.24, 720), (60.0, 2_000)])
def test_a_turn_outlasts_the_way_of_its_commit(loop: Mock, latency_s: float, turn_ms: int) -> None:
    node = Mock(instance_id=1, **{"gate.turn_listeners": {}})
    ticket = Ticket(node)
    ticket.claim([b"k"], TURN_MS)
    loop.time.return_value = latency_s
    ticket.update(IN_LINE)
    ticket._probe()
    [probe], _ = node.propose.call_args.args
    assert probe.compares[0].operand.turn_ms == ticket.claim([b"k"], TURN_MS).operand.turn_ms == turn_ms


@pytest.mark.usefixtures("loop")
def test_a_notice_that_crosses_the_commit_grants_no_second_turn() -> None:
    node, on_turn = Mock(instance_id=1, **{"gate.turn_listeners": {}}), Mock()
    ticket = Ticket(node)
    ticket.join([b"k"], TURN_MS)
    _, on_probe = node.propose.call_args.args
    ticket.claim([b"k"], TURN_MS)
    ticket._begin_turn()
    on_probe([IN_LINE])
    ticket.update(IN_LINE)
    ticket.wait(on_turn)
    on_turn.assert_not_called()
    ticket._begin_turn()
    on_turn.assert_called_once()


@pytest.mark.usefixtures("loop")
def test_a_notice_that_arrives_with_the_outcome_of_a_commit_grants_a_turn() -> None:
    ticket, on_turn = Ticket(Mock(instance_id=1, **{"gate.turn_listeners": {}})), Mock()
    ticket.claim([b"k"], TURN_MS)
    ticket._begin_turn()
    ticket.update(IN_LINE)
    ticket.wait(on_turn)
    on_turn.assert_called_once()
