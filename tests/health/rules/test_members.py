"""Tests of the rules about nodes that are down, not ready or behind."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.health.builders import NOW_MS, REFUSED, TIMEOUT, answer, disconnected_peers, findings_by_code, observed
from tests.monitor.fakes import process
from vaultdb.health.tracker import FindingTracker

FAILING = "requests to this node may fail until it runs again"


def without(gone: int) -> list[Any]:
    """Return observations of all nodes except `gone`, each of which is disconnected from it."""
    return [observed(i, answer(i, consensus={"peers": disconnected_peers(i, gone)})) for i in range(5) if i != gone]


def test_a_dead_node_is_reported_with_its_downtime_and_a_remedy() -> None:
    finding = findings_by_code(*without(2), observed(2, REFUSED, host="vault2"))["node_down"]
    assert finding.text(NOW_MS) == (
        "node2 is down (for 3m25s): connection refused; its clients have to use another node."
        " On vault2, run: sudo systemctl restart vaultdb"
    )


def test_the_example_of_the_documentation() -> None:
    sync = {"typical_ms": 300, "since_ms": NOW_MS - 61_000}
    nodes = [
        observed(i, answer(i, consensus={"peers": disconnected_peers(i, 3)}), host=f"vault{i}")
        for i in range(5)
        if i != 3
    ]
    nodes[1] = observed(1, answer(1, consensus={"peers": disconnected_peers(1, 3), "sync": sync}), host="vault1")
    findings = findings_by_code(*nodes, observed(3, REFUSED, host="vault3"))
    example = (Path(__file__).parents[3] / "docs/operating/health.md").read_text(encoding="utf-8")
    for code in ("node_down", "slow_disk"):
        assert f"\n{findings[code].text(NOW_MS)}\n" in example


def test_a_frozen_node_does_not_answer() -> None:
    """Planted bug: reporting the node as down, or blaming its key."""
    finding = findings_by_code(*without(2), observed(2, TIMEOUT))["node_silent"]
    assert finding.message(NOW_MS).startswith("node2 is not responding (for 3m25s): no answer within 1 s")


def test_a_machine_that_is_shutting_down_is_not_reported_as_recovered() -> None:
    """Connections are refused at first, and then time out. Planted bug: "Resolved", followed by a new alert."""
    tracker = FindingTracker()
    for at_ms, silence in ((0, REFUSED), (7_000, TIMEOUT), (14_000, TIMEOUT)):
        tracker.update(
            [finding for finding in findings_by_code(*without(2), observed(2, silence)).values() if finding.node], at_ms
        )
        assert tracker.resolved == []
    assert [one.code for one in tracker.current] == ["node_silent"]


def test_a_node_that_is_rebuilt_without_an_operator() -> None:
    """Promise: a node that is being rebuilt has only one finding.

    If the rebuild is refused, the finding gives the reason and the command to run.
    """
    away = {"ready": False, "not_ready_reason": "the consensus process of this node is not responding"}
    rebuilding = answer(2, **away, processes=[process("api", 7), process("rebuild", 8)])
    findings = findings_by_code(observed(2, rebuilding))
    assert [*findings] == ["rebuild"]
    assert findings["rebuild"].message(NOW_MS) == (
        "node2 has lost data and is being rebuilt from the other nodes; its clients have to use another node"
    )
    row = process("rebuild", None, state="waiting", last_words="node3 must be up and caught up first")
    findings = findings_by_code(observed(2, answer(2, **away, processes=[process("api", 7), row]), host="vault2"))
    assert [*findings] == ["rebuild"]
    assert findings["rebuild"].text(NOW_MS) == (
        "node2 has lost data and is not being rebuilt automatically: node3 must be up and caught up first;"
        " its clients have to use another node. On vault2, run: sudo vaultdb rebuild node2"
        " --config /etc/vaultdb/production.toml"
    )


@pytest.mark.parametrize("wants_token", [True, False])
def test_a_node_that_replies_without_a_status(wants_token: bool) -> None:
    """Planted bug: reporting a node as unresponsive although it replies that it cannot check tokens at the moment."""
    findings = findings_by_code(
        observed(2, "it cannot know which tokens are valid", refuses_status=True, rejects_token=wants_token)
    )
    assert [*findings] == ["no_report"]
    assert findings["no_report"].message(NOW_MS) == (
        "node2 does not report its state: it cannot know which tokens are valid; it may still be serving clients"
    )


@pytest.mark.parametrize(
    ("changes", "code", "message"),
    [
        (
            {"consensus": {"awaited_cluster_id": "ab"}, "ready": False},
            "not_a_member",
            "node2 has no data and is not a member yet; its clients have to use another node",
        ),
        (
            {"consensus": {"admitted": False, "notice": "its disk is not known"}, "ready": False},
            "not_admitted",
            "node2 is not admitted to the cluster: its disk is not known; its clients have to use another node",
        ),
        (
            {"consensus": {"transfers": [{"role": "receiving", "bytes_done": 432, "bytes_total": 1000}]}},
            "receiving_snapshot",
            "node2 is receiving a snapshot (43 % received); it serves requests once the snapshot is complete",
        ),
        (
            {"ready": False, "not_ready_reason": "storage of this node is silent", "not_ready_ms": 205_000},
            "not_serving",
            "node2 is not serving requests (for 3m25s): storage of node2 is silent; "
            "its clients have to use another node",
        ),
        (
            {"ready": False, "not_ready_reason": "it is late", "applied_index": 1188},
            "not_serving",
            "node2 is not serving requests and is 12 entries behind: it is late; its clients have to use another node",
        ),
        (
            {"starts": {"last_hour": 8, "last_end": "SIGKILL"}},
            "flapping",
            "node2 was started 8 times in the last hour; last exit: SIGKILL; each time, its clients lose their"
            " connections",
        ),
        (
            {"consensus": {"address_faults": ["the file of node0 has node2 at a:9; it is reached at b:9"]}},
            "wrong_address",
            "node2 has found incorrect node addresses: the file of node0 has node2 at a:9; it is reached at b:9;"
            " nodes that start with these addresses may not find the others",
        ),
    ],
)
def test_findings_for_a_reachable_node(changes: dict[str, Any], code: str, message: str) -> None:
    findings = findings_by_code(observed(2, answer(2, **changes)))
    assert [*findings] == [code]
    assert findings[code].message(NOW_MS) == message


def test_a_follower_that_serves_may_be_far_behind() -> None:
    ahead = observed(0, answer(0, commit_index=9_000, applied_index=9_000))
    assert findings_by_code(ahead, *(observed(i, answer(i, applied_index=8_000)) for i in range(1, 5))) == {}
    late = [observed(i, answer(i, applied_index=2_000 if i == 3 else 9_000)) for i in range(1, 5)]
    assert findings_by_code(ahead, *late)["behind"].what == "node3 is 7,000 entries behind"


def test_an_intentional_restart_is_not_flapping() -> None:
    for starts in ({"last_hour": 2, "last_end": "SIGKILL"}, {"last_hour": 8, "last_end": "stopped"}):
        assert findings_by_code(observed(2, answer(2, starts=starts))) == {}


@pytest.mark.parametrize(
    ("state", "uptime_s", "expected"),
    [
        ("waiting", 0, f"exited and will be restarted: it hung; {FAILING}"),
        ("hangs", 9_000, f"hangs and has been killed, but cannot exit until its device responds: it hung; {FAILING}"),
        ("running", 59, "was restarted 59s ago: it hung; requests to this node may have failed during the restart"),
        ("running", 9_000, None),
        ("stopped", 0, None),
    ],
)
def test_the_exit_reason_of_a_process_is_reported(state: str, uptime_s: int, expected: str | None) -> None:
    ended = process("storage", 7, state=state, uptime_s=uptime_s, last_words="it hung")
    messages = [one.message(NOW_MS) for one in findings_by_code(observed(1, answer(1, processes=[ended]))).values()]
    assert messages == ([f"The storage process of node1 {expected}"] if expected else [])
