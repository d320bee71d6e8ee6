"""Tests that suggested commands match how a node is deployed. tests/system and tests/packaging run the commands."""

from __future__ import annotations

import json
import os
import socket
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from tests.health.builders import REFUSED, TIMEOUT, answer, cluster, disconnected_peers, findings_by_code, observed
from vaultdb.health import remedies
from vaultdb.health.node_status import parse_service
from vaultdb.health.observations import ClusterObservation, NodeObservation, Observer
from vaultdb.runtime.service import DOCKER, KUBERNETES, PODMAN, Container, Service, SystemdUnit, own_container, unit_of

PLAIN = Service(options=("--config", "/my c.toml"), node_ids=(0, 1, 2, 3, 4))
OPTIONS = "--config '/my c.toml'"
MONITOR = Observer("the monitor", is_command=False)


def reporting(node: int, service: Service, **changes: object) -> NodeObservation:
    record = json.loads(json.dumps(service.record()))
    return observed(node, answer(node, service=record, **changes), host=f"vault-{node}.db")


@pytest.mark.parametrize(
    ("service", "restart", "logs", "backup"),
    [
        (
            replace(PLAIN, is_launched=True),
            f"vaultdb restart node2 {OPTIONS}",
            f"vaultdb logs node2 {OPTIONS}",
            f"vaultdb backup {OPTIONS}",
        ),
        (
            PLAIN,
            f"vaultdb kill node2 {OPTIONS}; vaultdb node --id 2 {OPTIONS}",
            "",
            f"vaultdb backup {OPTIONS}",
        ),
        (
            replace(PLAIN, unit=SystemdUnit("kv.service")),
            "sudo systemctl restart kv",
            "sudo journalctl -u kv -n 50",
            f"sudo vaultdb backup {OPTIONS}",
        ),
        (
            replace(PLAIN, unit=SystemdUnit("kv.service", is_users=True)),
            "systemctl --user restart kv",
            "journalctl --user -u kv -n 50",
            f"vaultdb backup {OPTIONS}",
        ),
        (
            replace(PLAIN, container=Container(DOCKER, "3f2a")),
            "docker restart 3f2a",
            "docker logs --tail 50 3f2a",
            f"docker exec 3f2a vaultdb backup {OPTIONS}",
        ),
        (
            replace(PLAIN, container=Container(KUBERNETES, "vault-2", "prod")),
            "kubectl delete pod vault-2 -n prod --wait=false",
            "kubectl logs --tail 50 vault-2 -n prod",
            f"kubectl exec vault-2 -n prod -- vaultdb backup {OPTIONS}",
        ),
        (replace(PLAIN, container=Container("")), "", "", ""),
    ],
)
def test_the_commands_for_each_service(service: Service, restart: str, logs: str, backup: str) -> None:
    node = reporting(2, service)
    whole = cluster(node, observer=MONITOR)
    orders = [
        remedies.restart(whole, node),
        remedies.logs(whole, node),
        remedies.vaultdb_command(whole, node, "backup"),
    ]
    assert [order.command for order in orders] == [restart, logs, backup]
    assert orders[0].host == ("" if service.container else "vault-2.db")


@pytest.mark.parametrize(
    ("service", "command"),
    [
        (PLAIN, f"vaultdb node --id 2 {OPTIONS}"),
        (replace(PLAIN, node_ids=(0, 1)), f"vaultdb node --join vault-0.db:20000 --name node2 {OPTIONS}"),
        (replace(PLAIN, unit=SystemdUnit("kv.service")), "sudo systemctl restart kv"),
        (replace(PLAIN, unit=SystemdUnit("kv@0.service")), ""),
        (replace(PLAIN, container=Container(KUBERNETES, "vault-0")), "kubectl delete pod vault-2 --wait=false"),
        (replace(PLAIN, container=Container(DOCKER, "3f2a")), ""),
    ],
)
def test_a_down_node_is_assumed_to_be_run_like_the_others(service: Service, command: str) -> None:
    leader = reporting(0, service, consensus={"peers": disconnected_peers(0, 2)})
    assert findings_by_code(leader, observed(2, REFUSED, host="vault-2.db"))["node_down"].remedy.command == command


def test_without_any_answer() -> None:
    def advice(silence: str, host: str, observer: Observer) -> str:
        return findings_by_code(*(observed(i, silence, host=host) for i in range(5)), observer=observer)[
            "no_quorum"
        ].remedy.command

    assert advice(REFUSED, "127.0.0.1", Observer()) == "vaultdb start --detach"
    assert advice(TIMEOUT, "127.0.0.1", Observer()) == "vaultdb restart node0"
    assert advice(REFUSED, "vault", Observer()) == ""
    assert advice(REFUSED, "vault", Observer(is_packaged=True)) == "sudo systemctl restart vaultdb"


def test_rebuild_is_advised_for_a_wiped_node_where_it_works() -> None:
    lost = {"admitted": False, "lost_data": True}
    assert (
        findings_by_code(reporting(2, PLAIN, consensus=lost))["not_admitted"].remedy.command
        == f"vaultdb rebuild node2 {OPTIONS}"
    )
    refusing = observed(2, "it cannot check tokens", refuses_status=True, has_lost_data=True)
    assert findings_by_code(refusing)["not_admitted"].remedy.command == "vaultdb rebuild node2"
    without_quorum = observed(0, answer(0, consensus={"peers": disconnected_peers(0, 3, 4)}))
    assert findings_by_code(without_quorum, refusing)["not_admitted"].remedy.command == "vaultdb logs node2"
    in_container = findings_by_code(reporting(2, replace(PLAIN, container=Container(DOCKER, "3f2a")), consensus=lost))
    assert in_container["not_admitted"].remedy.command == "docker logs --tail 50 3f2a"
    assert "cluster.auto_rebuild = true" in in_container["not_admitted"].effect


def test_add_is_advised_for_a_node_waiting_for_a_secure_cluster() -> None:
    waiting = observed(2, "it cannot check tokens", refuses_status=True, awaits_cluster=True)
    assert findings_by_code(waiting)["not_a_member"].remedy.command == "vaultdb add node2"


def test_a_new_release_needs_a_new_launcher() -> None:
    node = observed(0, answer(0))
    assert remedies.reinstall(ClusterObservation((node,), 0), node).command == "vaultdb stop && vaultdb start --detach"


@pytest.mark.parametrize("raw", [None, [], {"program": "sh"}, {"program": ["v"], "options": ["x" * 999]}])
def test_a_malformed_service_is_unknown(raw: object) -> None:
    assert parse_service(raw) is None


def test_a_node_knows_its_unit_although_it_cannot_see_systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    own = tmp_path / str(os.getpid())
    own.mkdir()
    (own / "cgroup").write_text("0::/system.slice/vaultdb.service\n")
    (own / "status").write_text("PPid:\t0\n")
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getpid() + 1))
    assert unit_of(os.getpid(), tmp_path) is None
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getpid()))
    assert unit_of(os.getpid(), tmp_path) == SystemdUnit("vaultdb.service")


def test_a_container_counts_only_for_its_main_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def write(path: str, text: str) -> None:
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)

    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setattr(sys, "argv", ["vaultdb", "node", "--id", "2"])
    write("proc/self/mountinfo", f"9 8 8:1 /var/lib/docker/containers/{'3f2a' * 16}/hostname /etc/hostname rw\n")
    write("proc/1/cmdline", "bash\0")
    assert own_container(tmp_path) is None
    write("proc/1/cmdline", "\0".join(["/sbin/docker-init", "--", *sys.argv, ""]))
    assert own_container(tmp_path) == Container(DOCKER, "3f2a" * 3)
    write("run/.containerenv", "")
    assert own_container(tmp_path) == Container(PODMAN, "3f2a" * 3)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "192.0.2.1")
    monkeypatch.setattr(socket, "gethostname", lambda: "vaultdb-2")
    write("var/run/secrets/kubernetes.io/serviceaccount/namespace", "prod")
    assert own_container(tmp_path) == Container(KUBERNETES, "vaultdb-2", "prod")


@pytest.mark.parametrize(("found", "directory"), [(None, None), ("", "/node0"), ("/node2", "/node2")])
def test_a_directory_is_named_only_if_the_data_is_there(found: str | None, directory: str | None) -> None:
    service = replace(PLAIN, options=("--data", "/node0"))
    down = observed(2, REFUSED, data_path=found)
    for other in (reporting(0, service), observed(0, REFUSED, data_path="", has_run_alone=True)):
        whole = ClusterObservation((other, down), 0, Observer(options=service.options))
        assert remedies.restart(whole, down).command == (f"vaultdb node --id 2 --data {directory}" if directory else "")
