"""Tests of the order in which the consensus process's event loop handles its inputs, with real sockets."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.ports import free_ports
from vaultdb.config import Config, NodeAddress, RaftSettings
from vaultdb.consensus import process
from vaultdb.consensus.peers.format import PeerFrame, Sender
from vaultdb.consensus.process import ConsensusProcess
from vaultdb.errors import IoFailed
from vaultdb.raft.messages import Heartbeat
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.wire import ipc


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ConsensusProcess]:
    monkeypatch.setattr(process, "tune_garbage_collector", lambda: None)
    port = free_ports(3)
    me = NodeAddress(id=0, name="node0", host="127.0.0.1", http_port=port, peer_port=port + 1, native_port=port + 2)
    configured = Config(nodes=(me,), data_dir=str(tmp_path)).node(0)
    configured.data_dir.mkdir()
    configured.runtime_dir.mkdir(parents=True)
    with open(os.devnull, "wb", buffering=0) as beats:
        supervision = SupervisorLink(beats.fileno(), os.getppid())
        log = process.open_log(configured, supervision)
        assert log is not None
        consensus = ConsensusProcess(configured, supervision, log)
        yield consensus
        supervision.stopping = True
        consensus.run()
    shutil.rmtree(configured.runtime_dir.parent)


@pytest.mark.parametrize(("promise_ms", "tick_ms"), [(90, 10), (95, 10), (300, 100), (300, 7)])
def test_a_lease_is_shorter_than_the_promise_it_rests_on(promise_ms: int, tick_ms: int) -> None:
    """The margin covers a partial tick and clock drift. Caught: a lease without this margin."""
    raft = RaftSettings(tick_ms=tick_ms, lease_promise_ms=promise_ms)
    me = NodeAddress(id=0, name="node0", host="127.0.0.1", http_port=1, peer_port=2, native_port=3)
    core = process.raft_config(Config(nodes=(me,), raft=raft).node(0))
    assert core.promise_ticks is not None
    assert core.promise_ticks <= core.election_ticks_min
    assert 0 < core.lease_us <= (core.promise_ticks - 1) * tick_ms * 1000 / 1.2


@pytest.mark.sources
def test_time_advances_before_incoming_messages_are_handled(
    node: ConsensusProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The process is delayed for 80 ms while heartbeats wait in its socket.

    Caught: it read the clock before the delay, so the 80 ms counted against its promise not to elect another node. The
    promise then expired before the leader's lease.
    """
    now_ns = monotonic_ns()
    results: list[object] = []

    def receive() -> list[PeerFrame]:
        nonlocal now_ns
        now_ns += 80 * NS_PER_MS
        return [PeerFrame(Sender("local", "", 1, 1, 1, 0, 0), 0, [Heartbeat(1, 0, 1, 0, 0, 1)])]

    with monkeypatch.context() as patches:
        patches.setattr(process, "monotonic_ns", lambda: now_ns)
        patches.setattr(node._waiter, "wait", lambda _: {node._peers.listener})
        patches.setattr(node._peers, "receive", receive)
        patches.setattr(node._driver, "advance_ticks", results.append)
        patches.setattr(node._driver.dispatcher, "on_frame", lambda frame, _: results.append(frame.items[0]))
        node._ticker._ticked_ns = now_ns
        node._run_once()
    assert results == [8, Heartbeat(1, 0, 1, 0, 0, 1)]


@pytest.mark.sources
def test_a_stalled_disk_ends_the_process(node: ConsensusProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node, "_stall_timeout_ms", 2_000)
    with monkeypatch.context() as patches:
        patches.setattr(node._writer, "busy_ms", lambda _: 2_001)
        with pytest.raises(IoFailed, match="has not completed within 2 s"):
            node._run_checks(monotonic_ns())


@pytest.mark.sources
def test_malformed_local_messages_are_dropped_and_counted(
    node: ConsensusProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patches:
        patches.setattr(node._waiter, "drain", lambda _: [[ipc.API, b"\xc1"], [ipc.API, b"\x90"]])
        node._receive_local(monotonic_ns())
    assert node.malformed_total == 2
