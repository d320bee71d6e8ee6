"""Checks the container examples against the product's command line, configuration, ports and routes."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import click
import pytest
import yaml

from vaultdb import config
from vaultdb.cli import Setting, cli
from vaultdb.cluster import defaults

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
