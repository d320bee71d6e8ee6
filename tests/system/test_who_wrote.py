"""Tests of writer identities, retention rules and purges on a cluster that requires tokens. All nodes give the same
answers, and only to authorized clients.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.harness.cluster import HttpReply
from bench.harness.nodes import StandaloneCluster
from tests.processes import wait_until
from tests.released.past import wait_for_rules
from tests.system.test_snapshots import SETTINGS, figures, fill
from vaultdb.net import tokens

pytestmark = [pytest.mark.system, pytest.mark.long]

ROOT_TOKEN = tokens.generate()
FOUNDERS = 3
HISTORY = 100


class GuardedNodes(StandaloneCluster):
    """A cluster that requires tokens, and has a short log and a short history. Node 3 can join later."""

    def __init__(self, settings: dict[str, str] = SETTINGS) -> None:
        security = {"security.tokens": "true", "security.root_token_sha256": tokens.digest_of(ROOT_TOKEN)}
        audit = {"security.audit_writes": json.dumps(["limits/"]), "storage.history_revisions": str(HISTORY)}
        super().__init__(FOUNDERS + 1, founders=FOUNDERS, settings=settings | security | audit)
        file = self.directory / "root.token"
        with tokens.new_file(file) as kept:
            kept.write(ROOT_TOKEN)
        self._settings += ["--set", f"security.token_file={file}"]
        self._tokens = {"root": ROOT_TOKEN}

    def login(self) -> dict[str, str]:
        return tokens.headers(ROOT_TOKEN)

    def make(self, name: str, **rights: Any) -> None:
        reply = self.request(0, "POST", "/auth/tokens", json.dumps({"name": name, **rights}).encode())
        assert reply.status == 201, reply
        self._tokens[name] = reply.json["token"]

    def request_as(self, name: str, node: int, method: str, target: str, body: bytes | None = None) -> HttpReply:
        return self.request(node, method, target, body, tokens.headers(self._tokens[name]))

    def audited(self, event: str) -> list[dict[str, Any]]:
        """Return the events named `event` from the audit logs of the founding nodes."""
        logs = [(self.directory / f"node{node}.err").read_text(encoding="utf-8") for node in range(FOUNDERS)]
        lines = [line for log in logs for line in log.splitlines() if '"component": "audit"' in line]
        return [one for one in map(json.loads, lines) if one["event"] == event]


@pytest.fixture(scope="module")
def cluster() -> Iterator[GuardedNodes]:
    with GuardedNodes() as running:
        running.make("ada", read=["limits/"], write=["limits/"])
        running.make("bob", read=["prices/"], write=["prices/", "limits/"], may=["metrics", "backup", "tokens"])
        running.make("eve", may=["members"])
        yield running
    assert running.processes() == [], "processes outlived the stop of the cluster"


def test_every_node_reports_the_author_of_a_write(cluster: GuardedNodes) -> None:
    """The writer's name appears in the history, in watch events and in the audit log."""
    since = cluster.request_as("ada", 0, "PUT", "/key/limits/a", b"1").json["revision"]
    cluster.request_as("bob", 1, "PUT", "/key/limits/a", b"2")
    lease = cluster.request_as("ada", 2, "POST", "/lease", b'{"ttl_ms": 600000}').json["lease"]
    cluster.request_as("ada", 2, "PUT", f"/key/limits/a?lease={lease}", b"3")
    cluster.request_as("bob", 0, "DELETE", f"/lease/{lease}")
    cluster.request_as("ada", 1, "PUT", "/key/limits/a?ttl_ms=50", b"4")
    wait_until(lambda: cluster.get(0, "limits/a") is None, "the key expires")
    expected = [
        (None, "ttl_over"),
        ("ada", None),
        ("bob", "lease_revoked"),
        ("ada", None),
        ("bob", None),
        ("ada", None),
    ]
    for node in range(FOUNDERS):
        changes = cluster.request_as("ada", node, "GET", "/history?key=limits/a").json["changes"]
        assert [(one.get("by"), one.get("cause")) for one in changes] == expected
        watch = cluster._connect(node, 30)
        watch.request("GET", f"/watch?prefix=limits/&from_revision={since}", headers=cluster.login())
        answer = watch.getresponse()
        events: list[dict[str, Any]] = []
        while len(events) < len(expected):
            line = answer.readline()
            if line.startswith(b"data: ") and b"limits/a" in line:
                events.append(json.loads(line[6:]))
        watch.close()
        assert [(one.get("by"), one.get("cause")) for one in events] == expected[::-1]
    logged = cluster.audited("write")
    assert sorted((one["revision"], one["identity"]) for one in logged if one["keys"] == ["limits/a"]) == [
        (since, "ada"),
        (since + 1, "bob"),
        (since + 2, "ada"),
        (since + 4, "ada"),
    ]


class RecordingWriter:
    """Writes keys under a prefix, and records their expected state at each revision that it writes."""

    def __init__(self, cluster: GuardedNodes, prefix: str) -> None:
        self._cluster = cluster
        self._prefix = prefix
        self.states: dict[int, dict[str, str]] = {}
        self._now: dict[str, str] = {}

    def write(self, node: int, name: str, value: str | None) -> int:
        key = self._prefix + name
        method, body = ("DELETE", None) if value is None else ("PUT", value.encode())
        reply = self._cluster.request(node, method, f"/key/{key}", body)
        assert reply.status == 200, reply
        self._now = {one: text for one, text in self._now.items() if one != key}
        if value is not None:
            self._now[key] = value
        revision: int = reply.json["revision"]
        self.states[revision] = self._now
        return revision

    def check(self, cluster: StandaloneCluster, nodes: range, since: int) -> None:
        """Check that each node returns the recorded states. A 410 is allowed only for revisions before `since`."""
        for node in nodes:
            for revision, state in self.states.items():
                reply = cluster.request(node, "GET", f"/keys?prefix={self._prefix}&at_revision={revision}")
                if reply.status != 410 or revision >= since:
                    assert reply.status == 200, (node, revision, reply)
                    found = {row["key"]: row["value"] for row in reply.json["keys"]}
                    assert found == state, (node, revision)


def flood_history(cluster: GuardedNodes) -> None:
    """Write so many changes to another key that they displace everything else from the event history."""
    operations = [{"put": "prices/A", "value": str(number)} for number in range(HISTORY + 1)]
    assert cluster.request(0, "POST", "/batch", json.dumps({"operations": operations}).encode()).status == 200


def test_retained_history_survives_snapshots_crashes_and_restores(cluster: GuardedNodes, tmp_path: Path) -> None:
    writer, founders = RecordingWriter(cluster, "risk/"), range(FOUNDERS)
    writer.write(0, "a", "1")
    writer.write(1, "b", "1")
    cluster.launch("retention", "set", "risk/", "--all")
    wait_for_rules(cluster, founders)
    since = writer.write(2, "a", "2")
    flood_history(cluster)
    writer.write(0, "b", None)
    writer.check(cluster, founders, since)

    follower = next(node for node in founders if node != cluster.leader(among=founders))
    cluster.terminate(follower)
    leader = cluster.leader(among=[node for node in founders if node != follower])
    writer.write(leader, "a", "3")
    fill(cluster, "missed")
    writer.write(leader, "c", "1")
    cluster.restart(follower)
    cluster.digests(among=founders)
    assert figures(cluster, follower)["counters"]["snapshots_received_total"] == 1
    writer.write(follower, "b", "4")
    flood_history(cluster)
    writer.check(cluster, founders, since)

    for node in founders:
        cluster.kill(node)
    for node in founders:
        cluster.run(node)
    cluster.wait_until_up(founders)
    cluster.leader(among=founders)
    writer.write(0, "c", None)
    writer.check(cluster, founders, since)

    cluster.join(FOUNDERS, via=0)
    writer.write(1, "c", "5")
    flood_history(cluster)
    wait_for_rules(cluster, range(FOUNDERS + 1))
    writer.check(cluster, range(FOUNDERS + 1), since)

    cluster.launch("backup", str(tmp_path / "backup"))
    other = GuardedNodes()
    try:
        other.launch("restore", str(tmp_path / "backup"))
        other.start()
        other.digests(among=founders)
        writer.check(other, founders, since)
        assert other.request(1, "GET", "/history?key=risk/a").json["changes"][-1]["value"] == "1"
        (rule,) = other.request(1, "GET", "/retention").json["rules"]
        assert rule == {"prefix": "risk/", "age_ms": None, "count": None}
    finally:
        other.close()


def test_reading_the_history_of_a_key_requires_the_right_to_read_it(cluster: GuardedNodes) -> None:
    """The right to read or write a key does not allow purging it or managing retention rules. The "members" right
    does.
    """
    cluster.request_as("ada", 0, "PUT", "/key/limits/secret", b"hunter2")
    since = cluster.request_as("ada", 0, "PUT", "/key/limits/secret", b"right").json["revision"]
    for node in range(FOUNDERS):
        for target in (
            "/history?key=limits/secret",
            f"/key/limits/secret?revision={since - 1}",
            f"/keys?prefix=limits/&at_revision={since - 1}",
            f"/diff?prefix=limits/&from_revision={since - 1}",
            f"/keys?at_revision={since - 1}",
            f"/watch?prefix=limits/&from_revision={since - 1}",
        ):
            for name in ("bob", "eve"):
                assert cluster.request_as(name, node, "GET", target).status == 403, (name, target)
        for name in ("ada", "bob"):
            for method, target in (
                ("DELETE", "/history?key=limits/secret"),
                ("GET", "/retention"),
                ("PUT", "/retention?prefix=limits/"),
                ("DELETE", "/retention?prefix=limits/"),
            ):
                reply = cluster.request_as(name, node, method, target)
                assert (reply.status, '"members"' in reply.json["detail"]) == (403, True), reply
    assert cluster.request_as("eve", 1, "DELETE", "/history?key=limits/secret").status == 200
    (purged,) = cluster.audited("past of a key purged")
    assert (purged["identity"], purged["asked"]) == ("eve", "key=limits/secret")
    for node in range(FOUNDERS):
        assert b"hunter2" not in cluster.request_as("ada", node, "GET", "/history?key=limits/secret").body
        assert cluster.request_as("ada", node, "GET", f"/key/limits/secret?revision={since - 1}").status == 410


def test_a_token_may_purge_chosen_prefixes_and_is_recorded(cluster: GuardedNodes) -> None:
    cluster.make("dpo", purge=["limits/"])
    cluster.request_as("ada", 0, "PUT", "/key/limits/personal", b"private")
    kept = cluster.request_as("ada", 0, "PUT", "/key/limits/personal", b"public").json["revision"]
    assert cluster.request_as("dpo", 1, "DELETE", "/history?key=prices/a").status == 403
    assert cluster.request_as("dpo", 1, "GET", "/history?key=limits/personal").status == 403
    purged = cluster.request_as("dpo", 1, "DELETE", "/history?key=limits/personal").json["revision"]
    answers = [cluster.request_as("ada", node, "GET", "/history?key=limits/personal").json for node in range(FOUNDERS)]
    for answer in answers:
        (purge,) = answer["purges"]
        assert (purge["revision"], purge["by"], purge["time"]) == (purged, "dpo", answers[0]["purges"][0]["time"])
        assert answer["oldest_revision"] == kept
    cluster.digests(among=range(FOUNDERS))
