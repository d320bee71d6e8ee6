"""Tests of the collector with a scripted cluster and a fake clock."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from monitor import limits
from monitor.collector import Collector, Contact
from monitor.report import cluster_summary, report
from tests.monitor.fakes import configuration, member, process, status, times, with_members
from vaultdb.config import NodeAddress
from vaultdb.health.node_status import parse_status
from vaultdb.health.observations import NodeObservation
from vaultdb.runtime.clock import NS_PER_MS

ELSEWHERE = "; its clients have to use another node"
PORTS = [21001, 21002, 21003, 21004, 21005]


class ScriptedCluster:
    """Five nodes with statuses set by the test, polled once a second."""

    def __init__(self, *, poll_ms: int = 1000) -> None:
        self.collector = Collector(configuration(PORTS, poll_ms=poll_ms))
        self.now_ms = 50_000
        self.answers: dict[int, dict[str, Any] | str] = {i: status(i) for i in range(5)}
        """Each node's status, or the error that polling it produces. "refused" means that the connection is refused."""
        self.is_cut_off = False
        """If true, the nodes without a status are unreachable only from the monitor, and remain connected to their
        peers.
        """

    def elect(self, leader_id: int | None, term: int) -> None:
        for i, answer in self.answers.items():
            if isinstance(answer, dict):
                self.answers[i] = answer | status(i, leader_id=leader_id, term=term)

    def api(self, node_id: int, **changes: Any) -> None:
        answer = self.answers[node_id]
        assert isinstance(answer, dict)
        self.answers[node_id] = answer | {"api": answer["api"] | changes}

    def report_membership(self, *members: dict[str, Any], index: int) -> None:
        """Make all nodes that answer report this membership."""
        for i, answer in self.answers.items():
            if isinstance(answer, dict):
                self.answers[i] = with_members(answer, *members, index=index)

    def names(self) -> list[str]:
        return [node["name"] for node in self.report()["nodes"]]

    def poll(self, rounds: int = 1, *, every_ms: int = 1000) -> list[str]:
        """Run rounds of polls, and return the texts of the new events."""
        before = self.collector.version
        for _ in range(rounds):
            self.now_ms += every_ms
            now_ns = self.now_ms * NS_PER_MS
            for i, answer in self.answers.items():
                self.collector.record_poll(self.seen(i, answer), now_ns)
            self.collector.finish_round(now_ns, 1_000_000 + self.now_ms, sample=True)
        return [event.news.text for event in self.collector.events.since(before)]

    def seen(self, node_id: int, answer: dict[str, Any] | str) -> NodeObservation:
        row = member(node_id)
        address = NodeAddress(**{name: value for name, value in row.items() if name != "role"})
        if isinstance(answer, str):
            return NodeObservation(address=address, error=answer, is_down=answer == "refused")
        gone = {i for i, reply in self.answers.items() if isinstance(reply, str) and not self.is_cut_off}
        peers = [
            peer | {"connected": peer["connected"] and peer["id"] not in gone} for peer in answer["consensus"]["peers"]
        ]
        return NodeObservation(
            address=address, status=parse_status(answer | {"consensus": answer["consensus"] | {"peers": peers}})
        )

    def summary(self) -> dict[str, Any]:
        return cluster_summary(self.collector, self.now_ms * NS_PER_MS)

    def report(self, since: int = 0) -> dict[str, Any]:
        return report(self.collector, incarnation="i", since=since, now_ns=self.now_ms * NS_PER_MS, wall_ms=self.now_ms)


@pytest.fixture
def script() -> ScriptedCluster:
    return ScriptedCluster()


def test_nothing_is_reported_before_the_first_reply(script: ScriptedCluster) -> None:
    """A monitor that has just started reports that it is waiting, not that the cluster is down."""
    assert script.summary()["condition"] == "starting"
    assert [node["contact"] for node in script.report()["nodes"]] == ["unknown"] * 5


def test_starting_nodes_are_not_reported_as_down(script: ScriptedCluster) -> None:
    """A monitor that starts together with its cluster reports no outages. A node that does not come up is reported as
    down after a grace period.
    """
    healthy = dict(script.answers)
    script.answers = dict.fromkeys(range(5), "refused")
    assert script.poll(2) == []
    assert script.summary()["condition"] == "starting"
    script.answers = healthy | {4: "refused"}
    assert script.poll() == ["node0 leads in term 3"]
    assert script.summary()["headline"] == "Serving"
    assert script.poll(6) == [f"node4 is down (for 5s): refused{ELSEWHERE}"]


def test_healthy_cluster(script: ScriptedCluster) -> None:
    """Checks the summary of a healthy cluster."""
    assert script.poll() == ["node0 leads in term 3"]
    summary = script.summary()
    assert (summary["condition"], summary["leader"], summary["term"]) == ("serving", "node0", 3)
    assert (summary["nodes_up"], summary["nodes_total"], summary["quorum"]) == (5, 5, 3)
    assert script.poll(5) == []


def test_leader_change_between_two_polls(script: ScriptedCluster) -> None:
    """A leader change that completes between two polls is still reported, with both leaders and both terms."""
    script.poll()
    script.elect(3, 5)
    assert "node0 → node3 is the new leader, term 3 → 5" in script.poll()
    assert script.summary()["leader"] == "node3"


def test_same_leader_in_a_new_term(script: ScriptedCluster) -> None:
    """The re-election of the same node is reported."""
    script.poll()
    script.elect(0, 4)
    assert script.poll() == ["node0 leads again, term 3 → 4"]


def test_leader_killed_then_replaced(script: ScriptedCluster) -> None:
    """The monitor reports the lost node, then that writes are refused for lack of a leader, and finally the new leader
    and the length of the outage.
    """
    script.poll()
    script.answers[0] = "refused"
    script.elect(None, 3)
    texts = script.poll(6)
    assert f"node0 is down (for 5s): refused{ELSEWHERE}" in texts
    assert any(
        text.startswith("There is no leader (for 2s); writes and linearizable reads are refused") for text in texts
    )
    assert script.summary()["condition"] == "no_leader"
    assert script.summary()["headline"] == "There is no leader"
    assert script.summary()["leaderless_ms"] == 5000
    script.elect(2, 4)
    assert script.poll() == ["node0 → node2 is the new leader, term 3 → 4; there was no leader for 6.0 s"]
    assert script.summary()["headline"] == "Serving – node0 is down"
    assert script.summary()["condition"] == "impaired"


@pytest.mark.parametrize(("polls", "length"), [(0, "about 140 ms"), (1, "about 140 ms"), (3, "3.0 s")])
def test_a_new_leader_reports_a_short_outage(script: ScriptedCluster, polls: int, length: str) -> None:
    script.poll()
    script.elect(None, 3)
    script.poll(polls)
    script.elect(2, 4)
    answer: Any = script.answers[2]
    answer["consensus"]["elected_after_ms"] = 140
    assert f"node0 → node2 is the new leader, term 3 → 4; there was no leader for {length}" in script.poll()
    assert not any("new leader" in text or "leads" in text for text in script.poll())


def test_the_charts_count_the_keys_of_large_writes(script: ScriptedCluster) -> None:
    answer: Any = script.answers[0]
    for written, deleted in (10, 0), (5_010, 200):
        answer["storage"]["counters"] = {"keys_written_total": written, "keys_deleted_total": deleted}
        script.poll()
    assert script.report()["samples"][-1][12][0] == 5_200


def test_paused_old_leader_does_not_hide_the_new_one(script: ScriptedCluster) -> None:
    """If two nodes claim to be the leader, the one with the higher term wins. Planted bug: the first claim wins."""
    script.poll()
    old = script.answers[0]
    script.elect(4, 6)
    script.answers[0] = old
    script.poll()
    assert script.summary()["leader"] == "node4"


def test_a_node_that_refuses_is_down_and_one_timeout_is_only_late(script: ScriptedCluster) -> None:
    """Neither a slow response nor a quick restart causes a false alarm."""
    script.poll()
    script.answers[1], script.answers[2] = "refused", "no answer within 900 ms"
    assert script.poll() == []
    views = script.collector.nodes
    assert (views[1].contact, views[2].contact) == (Contact.DOWN, Contact.LATE)
    assert script.poll(7) == [
        "Only 3 of 5 voters are up (for 5s); if one more is lost, writes are refused",
        f"node1 is down (for 5s): refused{ELSEWHERE}",
        f"node2 is not responding (for 5s): no answer within 900 ms{ELSEWHERE}",
    ]
    assert script.summary()["headline"] == "Serving – losing one more node stops writes"
    assert [one["code"] for one in script.report()["findings"]] == ["quorum_at_risk", "node_down", "node_silent"]


def test_node_comes_back(script: ScriptedCluster) -> None:
    """The recovery is reported once, with the duration of the outage."""
    script.poll()
    healthy = script.answers[3]
    script.answers[3] = "refused"
    script.poll(12)
    script.answers[3] = healthy
    assert script.poll() == []
    assert script.summary()["condition"] == "serving"
    assert script.poll(4) == ["Resolved after 11s: node3 is down"]
    assert script.poll() == []


def test_no_quorum(script: ScriptedCluster) -> None:
    """With three of five nodes down, the monitor reports that there is no quorum, even if a stale status names a
    leader.
    """
    script.poll()
    lonely = script.answers[0]
    assert isinstance(lonely, dict)
    cut_off = [{"id": peer, "connected": peer == 1} for peer in range(1, 5)]
    script.answers = dict.fromkeys(range(5), "refused")
    script.answers[0] = lonely | {"consensus": lonely["consensus"] | {"peers": cut_off}}
    script.answers[1] = status(1)
    script.poll(3)
    assert script.summary()["condition"] == "no_quorum"
    script.answers = dict.fromkeys(range(5), "refused")
    script.poll()
    assert script.summary()["headline"] == "No node answers"


def test_leader_reaches_nodes_that_the_monitor_does_not(script: ScriptedCluster) -> None:
    """A monitor that cannot reach three nodes, including the leader, reports neither "no quorum" nor "no leader"."""
    script.poll()
    script.is_cut_off = True
    for i in (0, 3, 4):
        script.answers[i] = "no answer within 900 ms"
    script.poll(8)
    assert (script.summary()["condition"], script.summary()["leader"]) == ("impaired", "node0")
    assert {one["code"] for one in script.report()["findings"]} == {"node_unreached"}


def test_a_monitor_without_a_valid_token_says_so(script: ScriptedCluster) -> None:
    """Planted bug: the monitor reports "no quorum"."""
    script.poll()
    for i in range(5):
        refused = replace(script.seen(i, "requires a token"), rejects_token=True)
        script.collector.record_poll(refused, script.now_ms * NS_PER_MS)
    script.answers = {}
    script.poll()
    assert (script.summary()["condition"], script.summary()["headline"]) == (
        "unknown",
        "The monitor has no valid token",
    )


def test_process_restart(script: ScriptedCluster) -> None:
    """The event names the process, its exit reason and both pids, even if some polls in between found it stopped."""
    script.poll()
    changed = status(2)
    changed["processes"][0] = process("consensus", 9999, restarts=1, last_exit=-9)
    waiting = status(2)
    waiting["processes"][0] = process("consensus", None, state="backoff", restarts=1, last_exit=-9)
    script.answers[2] = waiting
    assert script.poll(2) == []
    script.answers[2] = changed
    assert script.poll() == ["node2: consensus restarted (killed by SIGKILL), pid 4021 → 9999, restart 1"]
    assert script.poll(3) == []


def test_reused_pid_is_a_restart(script: ScriptedCluster) -> None:
    """A process is identified by its pid and creation time. Planted bug: only the pids are compared."""
    script.poll()
    changed = status(2)
    changed["processes"][2] |= {"create_time": 5.0, "restarts": 1}
    script.answers[2] = changed
    assert script.poll() == ["node2: api restarted, pid 4023 → 4023, restart 1"]


def test_a_whole_node_restart_is_one_event(script: ScriptedCluster) -> None:
    """A node restart produces a single event, not one per process."""
    script.poll()
    script.answers[1] = "refused"
    script.poll()
    script.answers[1] = status(
        1, processes=[process(n, 800 + i) for i, n in enumerate(["consensus", "storage", "api"])]
    )
    assert script.poll() == ["node1 was restarted, with all its processes"]


def test_nodes_that_cannot_check_tokens_without_a_quorum_are_running(script: ScriptedCluster) -> None:
    script.poll()
    script.answers = dict.fromkeys(range(3), "refused")
    for node in script.collector.nodes[3:]:
        refusal = NodeObservation(address=node.address, error="it cannot check tokens", refuses_status=True)
        script.collector.record_poll(refusal, script.now_ms * NS_PER_MS)
    script.poll()
    assert (script.summary()["nodes_running"], script.summary()["nodes_up"]) == (2, 0)


def test_a_node_that_answers_and_does_not_serve_is_not_up(script: ScriptedCluster) -> None:
    """The monitor must not show "5 of 5 nodes up" while one node answers every read with 503. It reports the reason,
    the duration and the recovery.
    """
    script.poll()
    reason = "no leader confirmed the read in time"
    unready: dict[str, Any] = {"ready": False, "not_ready_reason": reason, "degraded": ["reads"]}
    script.answers[3] = status(3, **unready, not_ready_ms=400)
    assert script.poll() == []
    assert (script.summary()["nodes_up"], script.summary()["condition"]) == (4, "serving")
    assert script.summary()["nodes_running"] == 5
    script.answers[3] = status(3, **unready, not_ready_ms=15_000)
    assert script.poll() == [f"node3 is not serving requests (for 15s): {reason}{ELSEWHERE}"]
    assert script.summary()["headline"] == "Serving – node3 is not serving requests"
    node = script.report()["nodes"][3]
    assert (node["up"], node["not_ready_reason"], node["not_ready_ms"]) == (False, reason, 15_000)
    script.answers[3] = status(3, ready=True)
    assert script.poll(5) == ["Resolved after 15s: node3 is not serving requests"]
    assert (script.summary()["nodes_up"], script.summary()["condition"]) == (5, "serving")


def test_a_node_that_omits_its_serving_state_is_judged_by_its_leader(script: ScriptedCluster) -> None:
    """Nodes of the first release do not report readiness. They count as up if they know a leader."""
    script.answers[2] = status(2, leader_id=None)
    script.poll()
    assert [node["up"] for node in script.report()["nodes"]] == [True, True, False, True, True]


def test_candidacies_and_step_downs_are_reported(script: ScriptedCluster) -> None:
    """Significant role changes are reported, but a candidate's return to follower is not."""
    script.poll()
    script.answers[4] = status(4, role="candidate", term=9, leader_id=None)
    assert script.poll() == ["node4 is standing for election as candidate"]
    script.answers[4] = status(4)
    assert script.poll() == []
    script.elect(None, 3)
    assert "node0 stepped down and is now a follower" in script.poll()


def test_rates_come_from_counters_and_real_intervals(script: ScriptedCluster) -> None:
    """Write and read rates are correct for each node and in total, even if a poll is late."""
    script.poll()
    script.api(1, writes_total=5000 + 300, reads_total=9000 + 900)
    script.poll(every_ms=1500)
    sample = script.report()["samples"][-1]
    assert sample[1] == [0.0, 200.0, 0.0, 0.0, 0.0]
    assert sample[2] == [0.0, 600.0, 0.0, 0.0, 0.0]
    assert script.summary()["writes_per_s"] == pytest.approx(200)


def test_counter_reset_makes_a_gap_and_no_spike(script: ScriptedCluster) -> None:
    """A restarted api process causes neither a negative nor a huge rate. Planted bug: the incarnation is not
    compared.
    """
    script.poll(2)
    script.api(1, incarnation=1, writes_total=90_000)
    script.poll()
    script.api(2, writes_total=10)
    script.poll()
    script.api(1, writes_total=90_050)
    script.poll()
    node1 = [sample[1][1] for sample in script.report()["samples"]]
    node2 = [sample[1][2] for sample in script.report()["samples"]]
    assert node1 == [None, 0.0, None, 0.0, 50.0]
    assert node2 == [None, 0.0, 0.0, None, 0.0]


def test_each_node_has_its_own_chart_values_and_the_newest_backup_is_reported(script: ScriptedCluster) -> None:
    script.poll()
    for node_id, created_ms in ((1, 900), (2, 700)):
        script.api(node_id, machine={"backup": {"dir": "/backups", "created_ms": created_ms, "age_max_ms": 10**9}})
    script.api(1, times=times(write_answered=[12.0] * 100))
    script.answers[4] = "refused"
    script.poll()
    write_p99, _, cpu, memory, data, _ = script.report()["samples"][-1][7:]
    assert [ms is not None for ms in write_p99] == [False, True, False, False, False]
    assert (cpu[0], memory[0], data) == (1.6, 24_800_000, [7_000_000] * 4 + [None])
    assert script.report()["backup"] == {"directory": "/backups", "created_ms": 900, "fault": ""}


def test_lag_is_counted_from_the_leader(script: ScriptedCluster) -> None:
    """A node's lag is the leader's commit index minus its own applied index. It is never negative, and is unknown if
    either index is missing.
    """
    script.answers[0] = status(0, commit_index=1500)
    script.answers[2] = status(2, applied_index=1600)
    script.answers[3] = status(3, applied_index=None)
    script.answers[4] = "refused"
    script.poll()
    assert script.report()["samples"][-1][3] == [300, 300, 0, None, None]
    script.answers[0] = "refused"
    script.poll()
    assert script.report()["samples"][-1][3] == [None] * 5


def test_old_data_keeps_its_age(script: ScriptedCluster) -> None:
    """The last known figures of a node that is down are kept, along with their age and the duration of the outage."""
    script.poll()
    script.answers[1] = "refused"
    script.poll(12)
    node = script.report()["nodes"][1]
    assert (node["contact"], node["contact_ms"], node["age_ms"]) == ("down", 11_000, 12_000)
    assert node["status"]["commit_index"] == 1200
    assert node["writes_per_s"] is None


@pytest.mark.long
def test_history_and_events_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """However long a monitor runs, it keeps at most 15 minutes of samples and 500 events in memory."""
    assert (limits.HISTORY_MS // limits.POLL_MS_MIN, limits.EVENTS_MAX) == (3600, 500)
    monkeypatch.setattr(limits, "HISTORY_MS", 90 * limits.POLL_MS_MIN)
    monkeypatch.setattr(limits, "EVENTS_MAX", 20)
    script = ScriptedCluster(poll_ms=1)
    assert script.collector.poll_ms == limits.POLL_MS_MIN
    for turn in range(50):
        script.elect(turn % 5, 4 + turn)
        script.poll(2, every_ms=250)
    full = script.report()
    assert len(full["samples"]) == 90
    assert len(full["events"]) == limits.EVENTS_MAX


def test_reports_since_a_version_hold_only_what_is_newer(script: ScriptedCluster) -> None:
    """A page that follows the stream gets each sample and each event exactly once."""
    script.poll(3)
    first = script.report()
    script.elect(1, 4)
    script.poll(2)
    later = script.report(first["version"])
    assert (first["full"], later["full"]) == (True, False)
    assert len(first["samples"]) == 3
    assert len(later["samples"]) == 2
    numbers = [event["number"] for event in first["events"] + later["events"]]
    assert numbers == list(range(1, len(numbers) + 1))
    assert first["samples"] + later["samples"] == script.report()["samples"]


FIVE = [member(i) for i in range(5)]


def test_a_node_that_joins_is_watched(script: ScriptedCluster) -> None:
    """A node that joins appears without a configuration change, first as a learner and then as a voter."""
    script.report_membership(*FIVE, index=1)
    script.poll(2)
    script.report_membership(*FIVE, member(5, role="learner"), index=9)
    assert script.poll() == ["node5 joined as a learner"]
    assert [view.address.http_port for view in script.collector.nodes][-1] == 21_006
    script.answers[5] = with_members(status(5), *FIVE, member(5, role="learner"), index=9)
    assert script.poll() == []
    assert script.report()["nodes"][5]["status"]["role"] == "learner"
    assert (script.summary()["nodes_total"], script.summary()["quorum"]) == (6, 3)
    script.report_membership(*FIVE, member(5), index=12)
    assert script.poll() == ["node5 is now a voter"]
    assert script.report()["nodes"][5]["status"]["role"] == "follower"
    assert script.summary()["quorum"] == 4


def test_a_node_that_was_removed_is_gone(script: ScriptedCluster) -> None:
    """The monitor ignores a removed node, whether it stops responding or still reports the old membership."""
    script.report_membership(*FIVE, index=1)
    script.poll()
    old = script.answers[4]
    script.report_membership(*FIVE[:4], index=20)
    script.answers[4] = old
    assert script.poll() == ["node4 was removed from the cluster"]
    assert script.names() == ["node0", "node1", "node2", "node3"]
    assert script.poll(3) == []
    script.answers[4] = "refused"
    assert script.poll(3) == []
    assert (script.summary()["condition"], script.summary()["quorum"]) == ("serving", 3)


def test_the_initial_membership_is_not_an_event(script: ScriptedCluster) -> None:
    """A monitor that starts late does not report earlier membership changes as events."""
    script.report_membership(*FIVE[:3], member(7), index=40)
    assert script.poll() == ["node0 leads in term 3"]
    assert script.names() == ["node0", "node1", "node2", "node7"]


def test_an_older_membership_changes_nothing(script: ScriptedCluster) -> None:
    """An outdated membership, such as one from a lagging follower or a removed node, does not replace a newer one."""
    script.report_membership(*FIVE, member(5), index=9)
    script.poll()
    script.answers[3] = with_members(status(3), *FIVE, index=1)
    assert script.poll() == []
    script.answers[0] = "refused"
    script.answers = {i: answer if i == 3 else "refused" for i, answer in script.answers.items()}
    script.poll(2)
    assert script.names()[-1] == "node5"


def test_a_reverted_membership_change_is_reverted_in_the_monitor(script: ScriptedCluster) -> None:
    """A membership takes effect as soon as it is in the log, and is reverted if a new leader discards that entry."""
    script.report_membership(*FIVE, index=1)
    script.poll()
    script.report_membership(*FIVE, member(5), index=9)
    script.poll()
    script.report_membership(*FIVE, index=1)
    script.elect(1, 4)
    for i in range(5):
        script.answers[i] = with_members(status(i, leader_id=1, term=4), *FIVE, index=1)
    assert "node5 was removed from the cluster" in script.poll()
    assert len(script.names()) == 5


def test_learners_are_not_counted_as_voters(script: ScriptedCluster) -> None:
    script.report_membership(*FIVE[:3], member(3, role="learner"), member(4, role="learner"), index=9)
    script.poll()
    for gone, running in (((0, 1), 1), ((2, 3, 4), 0)):
        script.answers |= dict.fromkeys(gone, "refused")
        script.poll()
        assert [script.summary()[name] for name in ("voters_running", "voters_total", "quorum")] == [running, 3, 2]


def test_the_monitor_follows_a_recovered_cluster(script: ScriptedCluster) -> None:
    script.report_membership(*FIVE, index=9)
    script.poll()
    recovered = with_members(status(4, leader_id=4, term=2), member(4), index=20)
    recovered["consensus"]["membership"]["cluster_id"] = "new"
    script.answers = dict.fromkeys(range(4), "refused") | {4: recovered}
    script.poll()
    assert script.names() == ["node4"]


def test_a_replacement_is_an_event(script: ScriptedCluster) -> None:
    spare = {"role": "learner", "spare": True}
    script.report_membership(*FIVE[:4], FIVE[4] | spare, index=9)
    script.poll()
    script.report_membership(*FIVE[:3], FIVE[3] | spare, FIVE[4], index=11)
    assert script.poll() == ["node3 was replaced as a voter, and is now a spare", "node4 is now a voter"]


def test_a_joined_node_may_lead(script: ScriptedCluster) -> None:
    """A node that joined later is recognized as the leader."""
    script.report_membership(*FIVE, member(5), index=9)
    script.poll()
    script.answers[5] = with_members(status(5, leader_id=5, term=4), *FIVE, member(5), index=9)
    script.elect(5, 4)
    script.report_membership(*FIVE, member(5), index=9)
    assert "node0 → node5 is the new leader, term 3 → 4" in script.poll()
    assert script.summary()["leader"] == "node5"


@pytest.mark.parametrize("reported_by", ["both", "one"])
def test_two_clusters_with_the_same_name(script: ScriptedCluster, reported_by: str) -> None:
    """The page must not show "Serving" while nodes hold different data. A report from a single node is enough, because
    the monitor may be showing only the members of that node's cluster.
    """
    script.poll()
    for i in (0, 1) if reported_by == "both" else (0,):
        answer = script.answers[i]
        assert isinstance(answer, dict)
        foreign = [{"id": 1, "cluster_id": "b"}] if reported_by == "one" else []
        own = {"cluster_id": "ab"[i]}
        script.answers[i] = answer | {"consensus": answer["consensus"] | {"membership": own, "foreign": foreign}}
    script.poll()
    assert script.summary()["condition"] == "split"
    assert script.summary()["headline"] == "There are 2 clusters with the same name but different data"


def test_learners_do_not_count_toward_the_quorum(script: ScriptedCluster) -> None:
    """With three of five voters down, two additional learners do not restore the quorum. Planted bug: learners are
    counted.
    """
    learners = [member(i, role="learner") for i in (5, 6)]
    for i in (5, 6):
        script.answers[i] = status(i)
    script.report_membership(*FIVE, *learners, index=9)
    script.poll(2)
    lonely = script.answers[0]
    assert isinstance(lonely, dict)
    reached = [{"id": peer, "connected": peer in (1, 5, 6)} for peer in range(1, 7)]
    script.answers[0] = lonely | {"consensus": lonely["consensus"] | {"peers": reached}}
    for i in (2, 3, 4):
        script.answers[i] = "refused"
    script.poll(3)
    assert script.summary()["condition"] == "no_quorum"


def test_columns_follow_the_nodes(script: ScriptedCluster) -> None:
    """After a node is removed, no chart line continues with another node's values, and clients receive the full state
    again.
    """
    script.report_membership(*FIVE, index=1)
    script.poll(2)
    script.api(3, writes_total=5000 + 70)
    script.poll()
    before = script.report()
    assert before["samples"][-1][1] == [0.0, 0.0, 0.0, 70.0, 0.0]
    script.report_membership(FIVE[0], *FIVE[2:], member(5), index=9)
    script.poll()
    after = script.report(before["version"])
    assert after["full"]
    assert [node["name"] for node in after["nodes"]] == ["node0", "node2", "node3", "node4", "node5"]
    assert after["samples"][2][1] == [0.0, 0.0, 70.0, 0.0, None]
    assert not script.report(after["version"])["full"]
