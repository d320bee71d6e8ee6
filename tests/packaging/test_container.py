"""Checks the container examples against the product's command line, configuration, ports and routes."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import Any

import click
import pytest
import yaml

from vaultdb import config
from vaultdb.cli import Setting, cli
from vaultdb.cluster import defaults
from vaultdb.cluster.provisioning import template

PROJECT = Path(__file__).parents[2]
CONTAINER = PROJECT / "packaging" / "container"
CONFIG_PATH = "/etc/vaultdb/production.toml"
PRODUCTION = config.load(defaults.PRODUCTION, environment={})


@pytest.fixture
def taken(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the CLI parse command lines without executing them."""
    monkeypatch.setattr(click.Command, "invoke", lambda _self, _context: None)


def image() -> str:
    return (CONTAINER / "Dockerfile").read_text(encoding="utf-8")


def test_the_image_paths_and_ports_match_the_configuration() -> None:
    assert re.findall(r"^VOLUME (.+)$", image(), re.MULTILINE) == [PRODUCTION.data_dir]
    node = PRODUCTION.nodes[0]
    ports = {node.http_port, node.peer_port, node.native_port, PRODUCTION.monitor.port}
    (exposed,) = re.findall(r"^EXPOSE (.+)$", image(), re.MULTILINE)
    assert set(map(int, exposed.split())) == ports


@pytest.mark.usefixtures("taken")
def test_the_services_match_the_configured_nodes() -> None:
    document = yaml.safe_load((CONTAINER / "compose.yaml").read_text(encoding="utf-8"))
    services: dict[str, Any] = document["services"]
    assert services.keys() == {"monitor", "archiver", *(node.name for node in PRODUCTION.nodes)}
    for name, service in services.items():
        cli(service["command"], standalone_mode=False, obj=Setting())
        assert service["read_only"]
        assert service["restart"] == "unless-stopped"
        assert int(service["stop_grace_period"].rstrip("s")) * 1000 > PRODUCTION.supervisor.stop_deadline_ms
        mounted = dict(volume.split(":")[1::-1] for volume in service["volumes"])
        assert (CONTAINER / mounted[CONFIG_PATH]).resolve() == defaults.PRODUCTION
        if name == "archiver":
            assert mounted[PRODUCTION.data_dir] in document["volumes"]
            continue
        if name == "monitor":
            assert service["ports"] == [f"127.0.0.1:{PRODUCTION.monitor.port}:{PRODUCTION.monitor.port}"]
            continue
        node = PRODUCTION.node(int(service["command"][2])).me
        assert (node.name, [node.host]) == (name, service["networks"]["default"]["aliases"])
        assert service["hostname"] == node.host
        inside = [int(port.split(":")[2]) for port in service["ports"]]
        assert inside == [node.http_port, node.native_port]
        assert mounted[PRODUCTION.data_dir] in document["volumes"]


@pytest.mark.usefixtures("taken")
def test_the_stateful_set_matches_the_nodes() -> None:
    """The manifest matches the configuration that the commands in docs/operating/containers.md create."""
    text = (CONTAINER / "kubernetes.yaml").read_text(encoding="utf-8")
    service, budget, nodes = yaml.safe_load_all(text)
    name, replicas = nodes["metadata"]["name"], nodes["spec"]["replicas"]
    hosts = [f"{name}-{node}.{service['metadata']['name']}" for node in range(replicas)]
    assert f"hosts={','.join(hosts)}\n" in (PROJECT / "docs/operating/containers.md").read_text(encoding="utf-8")
    assert nodes["spec"]["serviceName"] == service["metadata"]["name"]
    assert (nodes["spec"]["podManagementPolicy"], service["spec"]["publishNotReadyAddresses"]) == ("Parallel", True)
    assert budget["spec"]["maxUnavailable"] == 1

    pod = nodes["spec"]["template"]["spec"]
    assert pod["terminationGracePeriodSeconds"] * 1000 > PRODUCTION.supervisor.stop_deadline_ms
    machines = pod["topologySpreadConstraints"][0]
    assert (machines["maxSkew"], machines["minDomains"], machines["whenUnsatisfiable"]) == (1, 3, "DoNotSchedule")
    assert machines["labelSelector"] == nodes["spec"]["selector"]
    user = re.findall(r"^USER (\d+):(\d+)$", image(), re.MULTILINE)
    assert user == [(str(pod["securityContext"]["runAsUser"]), str(pod["securityContext"]["runAsGroup"]))]
    (container,) = pod["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert ports == {port["name"]: port["port"] for port in service["spec"]["ports"]}
    first = template.for_hosts(hosts)[1][0]
    assert ports == {"http": first.http_port, "peers": first.peer_port, "native": first.native_port}
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        http_get = container[probe]["httpGet"]
        assert (http_get["port"], http_get["path"] in ("/health/live", "/health/ready")) == ("http", True), probe
    assert container["readinessProbe"]["httpGet"]["path"] == "/health/ready"
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    assert mounts == {"data": PRODUCTION.data_dir, "configuration": str(Path(CONFIG_PATH).parent), "tmp": "/tmp"}

    shell, option, line = container["command"]
    output = subprocess.run(
        [shell, option, line.replace("exec vaultdb", "echo")], env={"HOSTNAME": hosts[3].split(".")[0]},
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    assert output.stdout == f"node --id 3 --listen 0.0.0.0 --config {CONFIG_PATH}\n"
    cli(output.stdout.split(), standalone_mode=False, obj=Setting())
