"""A short run of the garbage campaign, and the filter that keeps it from sending addresses to nodes."""

from __future__ import annotations

import random

import pytest

from bench.faults.garbage import _names_address, campaign
from bench.load.messages import SENDER, peer_frames
from bench.load.mutations import mutate
from tests.patient import PATIENT_SETTINGS
from vaultdb.consensus.peers import format as peers


@pytest.mark.system
@pytest.mark.long
def test_clients_do_not_notice_garbage(monkeypatch: pytest.MonkeyPatch) -> None:
    """The campaign counts every timeout and election as a fault, so a stall of the machine must cause neither."""
    elections = {"raft.election_timeout_min_ms": "5000", "raft.election_timeout_max_ms": "7000"}
    monkeypatch.setattr("bench.faults.garbage.SETTINGS", PATIENT_SETTINGS | elections)
    monkeypatch.setattr("bench.load.steady._ATTEMPT_TIMEOUT_S", 15.0)
    found = campaign(cases=400, megabytes=8, connections=200, seed=1)
    assert not found.faults
    assert found.figures["plain_cases"] + found.figures["encrypted_cases"] == 400
    for name in ("plain", "encrypted"):
        assert found.figures[f"{name}_load_requests"] > 50
        assert found.figures[f"{name}_answers"] > 0, "so it has come to those who parse it"


def test_no_frame_with_an_address_is_sent() -> None:
    """A node might connect to an address in a HELLO frame."""
    assert _names_address(peers.encode(SENDER, 1, [peers.Hello("192.0.2.1", 1)]))
    rng = random.Random(1)
    frames = [frame for frame in peer_frames() if not _names_address(frame)]
    assert len(frames) == len(peer_frames()) - 2, "the one with HELLO, and the one with all"
    thrown = [frame for _ in range(500) if not _names_address(frame := mutate(rng, frames))]
    assert thrown
