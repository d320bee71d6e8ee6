"""Tests an upgrade in which the new nodes require tokens. They log the author of each write, which older releases
ignore.
"""

from __future__ import annotations

import json
from itertools import islice
from pathlib import Path

import pytest

from bench.harness.cluster import ROOT, HttpReply, wait_until
from tests.client.transports import know_no_ports, know_ports
from tests.processes import PATIENCE_S
from tests.released import state
from tests.released.releases import RELEASES
from tests.released.test_rolling_upgrade import MixedNodes, check_out
from vaultdb import Client
from vaultdb.net import tokens
from vaultdb.versions import COMMANDS_WITH_AUTHORS

OLDER = [release for release in RELEASES if state.expected(release)["formats"]["commands"] < COMMANDS_WITH_AUTHORS]
pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.parametrize("release", OLDER, ids=lambda one: one.name)]

ROOT_TOKEN = tokens.generate()
LIMITS = "limits/"
REASONS = ("launcher.py cluster upgrade", "runs an earlier release, which does not support this request")
"""The error messages of a new node and of an old one. The command may be sent to either."""


class SecureNodes(MixedNodes):
    """A mixed cluster in which only the nodes that run the current program require tokens. The first release has no
    support for them.
    """

    def __init__(self, nodes: int, program: Path) -> None:
        super().__init__(nodes, program)
        file = self.directory / "root.token"
        with tokens.new_file(file) as kept:
            kept.write(ROOT_TOKEN)
        settings = {"tokens": "true", "root_token_sha256": tokens.digest_of(ROOT_TOKEN), "token_file": str(file)}
        self._plain = self._settings
        added = [part for name, value in settings.items() for part in ("--set", f"security.{name}={value}")]
        self._secure = [*self._plain, *added]

    def run(self, node: int, *options: str) -> None:
        self._settings = self._secure if self.program_of(node) == ROOT else self._plain
        super().run(node, *options)
        self._settings = self._secure

    def login(self) -> dict[str, str]:
        return tokens.headers(ROOT_TOKEN)

    def lead(self, node: int) -> None:
        """Transfer the leadership to `node`. A leader abandons a transfer after an election timeout, so this may need
        retries.
        """

        def leads() -> bool:
            if (leader := self.leader()) != node:
                self.request(leader, "POST", "/cluster/leader", json.dumps({"id": node}).encode())
            return leader == node

        wait_until(leads, f"node{node} leads", poll_ms=200)


def done(reply: HttpReply) -> HttpReply:
    assert reply.status in (200, 201), reply
    return reply


def write_all_kinds(cluster: SecureNodes, node: int, name: str) -> None:
    """Create a token named `name`, and use it for every kind of write: batches, idempotent writes, keys with a lease or
    TTL, transactions, a lease revocation and a range deletion.
    """
    rights = {"name": name, "read": [""], "write": [""]}
    token = done(cluster.request(node, "POST", "/auth/tokens", json.dumps(rights).encode())).json["token"]
    login = tokens.headers(token)

    def send(method: str, target: str, document: object = None, **headers: str) -> HttpReply:
        body = None if document is None else json.dumps(document).encode()
        return done(cluster.request(node, method, target, body, {**login, **headers}))

    send("PUT", f"/key/{LIMITS}{name}", 500)
    operations = [{"put": f"{name}/{number}", "value": "v" * 4_000} for number in range(100)]
    send("POST", "/batch", {"operations": [*operations, {"delete": f"{name}/7"}]})
    for _ in range(2):
        send("POST", f"/key/{name}/once/increment", {"by": 3}, **{"Idempotency-Key": "once"})
    lease = send("POST", "/lease", {"ttl_ms": 600_000}).json["lease"]
    send("PUT", f"/key/{name}/held?lease={lease}", 1)
    send("PUT", f"/key/{name}/short?ttl_ms=50", 1)
    send("POST", "/txn", {"then": [{"put": f"{name}/txn", "value": "1"}, {"delete": f"{name}/8"}]})
    send("DELETE", f"/lease/{lease}")
    send("DELETE", f"/keys?prefix={name}/9")


def test_names_of_tokens_in_the_log_leave_the_same_state_with_an_older_program(release: Path) -> None:
    """Promise: old and new nodes reach the same state, whichever of them leads. Until the upgrade, new commands are
    rejected with an explanation.
    """
    older = check_out(release)
    with SecureNodes(3, older) as cluster:
        done(cluster.put(0, f"{LIMITS}old", "1"))
        cluster.replace(0, ROOT)
        cluster.replace(1, ROOT)
        for leader in (0, 2):
            cluster.lead(leader)
            write_all_kinds(cluster, 1, f"led-by-{leader}")
            cluster.digests()
        for command in (("retention", "set", LIMITS, "--all"), ("history", "purge", f"{LIMITS}old")):
            refused = cluster.launch(*command, is_checked=False)
            assert refused.returncode == 1
            assert any(reason in refused.stderr for reason in REASONS), refused
        assert "by" not in cluster.request(0, "GET", f"/history?key={LIMITS}led-by-2").json["changes"][0]

        cluster.replace(0, older)
        cluster.digests()
        cluster.replace_all(ROOT)
        state.upgrade(cluster)
        write_all_kinds(cluster, 2, "ada")
        cluster.launch("retention", "set", LIMITS, "--all")
        cluster.launch("history", "purge", f"{LIMITS}old")
        for node in range(cluster.nodes):
            (change,) = cluster.request(node, "GET", f"/history?key={LIMITS}ada").json["changes"]
            assert change["by"] == "ada"
        for choose_ports in (know_ports, know_no_ports):
            with Client(f"{cluster.host}:{cluster.base_port}", token=ROOT_TOKEN, timeout_s=PATIENCE_S) as client:
                choose_ports(client)
                with client.watch(key="ada/held", from_revision=change["revision"]) as events:
                    results = [(event.by, event.cause) for event in islice(events, 2)]
                assert results == [("ada", None), ("ada", "lease_revoked")]
        cluster.digests()
