"""The commands that findings advise work on machines with systemd and the Debian package."""

from __future__ import annotations

import contextlib
import json
from pathlib import Path
from typing import Any

import pytest

from bench.harness.network import Network
from tests.packaging.machines import Machine
from tests.packaging.test_package import CONFIGURATION, LONG_S, package
from tests.processes import wait_until
from vaultdb.health.rules.members import STARTS_MAX

__all__ = ["package"]

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(1800)]

SUDO = 'sudo() { "$@"; }; '
"""The machines have no sudo, and their commands run as root."""


def test_advice_under_systemd(package: Path, tmp_path: Path) -> None:
    with contextlib.ExitStack() as cleanup:
        network = Network(3)
        cleanup.callback(network.close)
        hosts: dict[str, Machine] = {}
        addresses = [network.address(number) for number in range(3)]
        for number, address in enumerate(addresses):
            machine = Machine(tmp_path / f"host{number}", f"vault{number}", network, number)
            hosts[address] = cleanup.enter_context(machine)
            machine.path("/tmp/vaultdb.deb").write_bytes(package.read_bytes())
            machine.run("dpkg", "--install", "/tmp/vaultdb.deb")
            machine.run("vaultdb", "config", "init", "--hosts", ",".join(addresses), CONFIGURATION)
            machine.path("/etc/vaultdb/node.env").write_text(f"NODE=--id {number} --set backup.target_dir=/backups\n")
        first, _, last = hosts.values()
        last.run("mkdir", "/backups")

        def finding(code: str) -> dict[str, Any]:
            found: list[dict[str, Any]] = []

            def is_found() -> bool:
                shown = first.command("vaultdb", "status", "--json", "--config", CONFIGURATION).stdout
                found.extend(one for one in json.loads(shown)["findings"] if one["code"] == code)
                return bool(found)

            wait_until(is_found, f"the finding {code}", LONG_S)
            return found[0]

        def follow(code: str, then: str = "") -> str:
            found = finding(code)
            assert found["command"].startswith("sudo "), found
            return hosts[found["host"]].run("sh", "-c", SUDO + found["command"] + then)

        def wait_until_well() -> None:
            first.run("vaultdb", "status", "--wait", str(int(LONG_S)), "--config", CONFIGURATION)

        assert finding("no_quorum")["host"] == addresses[0]
        follow("no_quorum")
        for machine in hosts.values():
            machine.run("systemctl", "start", "vaultdb")
        wait_until_well()
        follow("no_backup")
        assert last.path("/backups/verified.json").exists()

        last.run("systemctl", "stop", "vaultdb")
        last.run("rm", "-r", "/var/lib/vaultdb/node2")
        follow("node_down")
        wait_until(lambda: " rebuild " in finding("not_admitted")["command"], "rebuild is advised", LONG_S)
        start_when_asked = ' | while read -r line; do echo "$line"; case $line in *"start it now"*) START;; esac; done'
        assert "node2 is rebuilt" in follow(
            "not_admitted", start_when_asked.replace("START", "systemctl start vaultdb")
        )
        wait_until_well()

        for _ in range(STARTS_MAX):
            last.run("systemctl", "kill", "--signal=KILL", "vaultdb")
            last.run("systemctl", "restart", "vaultdb")
            wait_until_well()
        assert "node2" in follow("flapping")
