"""Installs the Debian package on isolated machines, starts it with systemd, upgrades it and removes it."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from bench.harness import cluster
from bench.harness.network import Network
from tests.documentation.pages import blocks
from tests.health import builders
from tests.packaging import machines
from tests.packaging.machines import Machine
from vaultdb.health.rules.members import STARTS_MAX

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(3600)]

PROJECT = Path(__file__).parents[2]
CONFIGURATION = "/etc/vaultdb/production.toml"
LONG_S = 300.0
BOOKKEEPING = re.compile(
    r"/etc/(group|gshadow|passwd|shadow|subgid|subuid)-|/var/(lib/(dpkg|private|systemd)|log|cache/debconf|tmp/systemd-)"
    r"|/(run|tmp)/(credentials|lock|log|systemd|user|utmp)"
)
"""Matches the bookkeeping files of dpkg, systemd and the user management tools."""
KEPT = re.compile("/etc/vaultdb|/var/lib/vaultdb|/var/lib/dpkg/info/vaultdb")
CONFINED = {"CapEff": "0000000000000000", "CapBnd": "0000000000000000", "NoNewPrivs": "1", "Seccomp": "2"}
"""The fields of /proc/PID/status for a process that is confined by its systemd unit."""
SUDO = 'sudo() { "$@"; }; '
"""The machines have no sudo, and their commands run as root."""

wait_until = partial(cluster.wait_until, within_ms=LONG_S * 1000, poll_ms=500)
"""Most conditions run a program, so frequent polling would take CPU time from the process being waited for."""


@pytest.fixture(scope="module")
def package(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if reason := machines.skip_reason():
        pytest.skip(f"NOT TESTED: {reason}")
    directory = tmp_path_factory.mktemp("package")
    built = subprocess.run([PROJECT / "packaging" / "build_deb.sh", directory], capture_output=True, text=True)
    if built.returncode and "NewConnectionError" in built.stderr:
        pytest.skip("NOT TESTED: the network has no packages to build with")
    assert built.returncode == 0, built.stdout + built.stderr
    (path,) = directory.glob("vaultdb_*.deb")
    return path


class Host(Machine):
    """A machine for a single-node cluster."""

    def __init__(self, directory: Path, network: Network) -> None:
        super().__init__(directory, "vault0", network, 0)
        self._network = network

    def install(self, package: Path) -> str:
        shutil.copy(package, self.path("/tmp/vaultdb.deb"))
        output = self.run("dpkg", "--install", "/tmp/vaultdb.deb")
        self.run("rm", "/tmp/vaultdb.deb")
        return output

    def install_and_query(self, package: Path, field: str) -> str:
        self.install(package)
        return self.run("dpkg-query", "--show", f"--showformat=${{{field}}}\\n", "vaultdb")

    @property
    def address(self) -> str:
        return self._network.address(0)

    def configure(self) -> None:
        self.run("vaultdb", "config", "init", "--hosts", self._network.address(0), CONFIGURATION)
        with self.path("/etc/vaultdb/node.env").open("a", encoding="ascii") as file:
            file.write("NODE=--id 0\n")

    def wait_until_well(self) -> None:
        self.run("vaultdb", "status", "--wait", str(int(LONG_S)), "--config", CONFIGURATION)

    def wait_for_port(self, port: int) -> None:
        wait_until(lambda: f":{port}" in self.run("ss", "-ltn"), f"a program listens on port {port}")

    def request(
        self, method: str, path: str, body: str | None = None, *, host: str | None = None, port: int = 11000
    ) -> str:
        """Send a request, assert that it returns 200, and return the body. By default, it goes to this machine's
        node.
        """
        connection = http.client.HTTPConnection(host or self._network.address(0), port, timeout=LONG_S)
        with self._network.inside(0):
            connection.connect()
        connection.request(method, path, body, {"Accept": "application/octet-stream, text/html"})
        response = connection.getresponse()
        text = response.read().decode()
        connection.close()
        assert response.status == 200, text
        return text

    def property(self, name: str, unit: str = "vaultdb") -> str:
        return self.run("systemctl", "show", "--value", f"--property={name}", unit).strip()

    def journal(self) -> str:
        return self.run("journalctl", "--no-pager", "--unit=vaultdb")


@pytest.fixture
def host(package: Path, tmp_path: Path) -> Iterator[Host]:
    assert package.exists()
    network = Network(1)
    with Host(tmp_path / "host", network) as machine:
        yield machine
    network.close()


def test_from_installation_to_purge(host: Host, package: Path) -> None:
    """Promise: installation starts no service. `remove` keeps the configuration and the data, and `purge` leaves
    nothing behind.
    """
    before = host.files()

    def left() -> set[str]:
        return {path for path in host.files() - before if "vaultdb" in path or not BOOKKEEPING.match(path)}

    host.install(package)
    assert host.command("systemctl", "is-active", "vaultdb", "vaultdb-monitor").stdout == "inactive\ninactive\n"
    assert host.command("systemctl", "is-enabled", "vaultdb", "vaultdb-monitor").stdout == "disabled\ndisabled\n"
    host.configure()
    host.run("mkdir", "/etc/vaultdb/keys")
    host.run("systemctl", "enable", "--now", "vaultdb", "vaultdb-monitor")
    host.wait_until_well()
    host.request("PUT", "/key/price", "100.50")
    assert host.run("stat", "--format=%U %a", "/var/lib/vaultdb/node0") == "vaultdb 700\n"
    host.wait_for_port(11100)
    assert "<title>VaultDB monitor</title>" in host.request("GET", "/", host="127.0.0.1", port=11100)
    for unit in ("vaultdb", "vaultdb-monitor"):
        result = host.run("cat", f"/proc/{host.property('MainPID', unit)}/status")
        assert dict(re.findall(rf"^({'|'.join(CONFINED)}):\s*(\w+)$", result, re.MULTILINE)) == CONFINED

    host.run("systemctl", "stop", "vaultdb")
    assert host.property("Result") == "success"
    host.run("systemctl", "start", "vaultdb")
    host.run("dpkg", "--remove", "vaultdb")
    assert host.command("pgrep", "--full", "vaultdb").stdout == ""
    kept = left()
    assert {"/etc/vaultdb/node.env", CONFIGURATION, "/var/lib/vaultdb/node0"} <= kept
    assert [path for path in sorted(kept) if not KEPT.match(path)] == []

    host.install(package)
    host.run("systemctl", "enable", "--now", "vaultdb")
    host.wait_until_well()
    assert host.request("GET", "/key/price") == "100.50"

    host.run("dpkg", "--purge", "vaultdb")
    assert left() == set()
    assert "vaultdb" not in host.run("cat", "/etc/passwd", "/etc/group")


def test_an_upgrade_leaves_the_node_alone(host: Host, package: Path, tmp_path: Path) -> None:
    """Promise: hosts that are upgraded at the same time keep serving, even if one of a node's processes has to restart.

    The new release in this test cannot start at all, so any use of its files would cause a failure.
    """
    host.install(package)
    host.configure()
    host.run("systemctl", "enable", "--now", "vaultdb", "vaultdb-monitor")
    host.wait_until_well()
    host.request("PUT", "/key/price", "100.50")
    node, monitor = host.property("MainPID"), host.property("MainPID", "vaultdb-monitor")

    output = host.install(upgraded(package, tmp_path / "new"))
    assert "systemctl restart vaultdb" in output
    assert host.property("MainPID") == node
    assert host.property("MainPID", "vaultdb-monitor") != monitor
    assert host.command("vaultdb", "--version").returncode != 0
    for process in ("api", "storage", "consensus"):
        (old,) = host.run("pgrep", "--full", f"vaultdb node0 {process}").split()
        host.run("kill", "-KILL", old)
        wait_until(partial(is_another, host, process, old), f"{process} is restarted")
    wait_until(partial(is_read, host), "a read after the restarts")
    host.request("PUT", "/key/price", "101")

    host.install(package)
    assert host.property("MainPID") == node
    host.run("systemctl", "restart", "vaultdb")
    host.wait_until_well()
    assert host.request("GET", "/key/price") == "101"


def upgraded(package: Path, directory: Path) -> Path:
    """Build a package with a higher version and no Python modules."""
    subprocess.run(["dpkg-deb", "--raw-extract", package, directory], check=True)
    shutil.rmtree(next(directory.glob("opt/vaultdb/lib/python*/site-packages")))
    control = directory / "DEBIAN" / "control"
    control.write_text(re.sub("^Version: .*$", "Version: 99", control.read_text(), flags=re.MULTILINE))
    subprocess.run(["dpkg-deb", "--build", directory, f"{directory}.deb"], check=True, capture_output=True)
    return Path(f"{directory}.deb")


def test_a_secure_cluster_has_a_monitor(host: Host, package: Path) -> None:
    """Planted bug: the monitor runs as a separate user, so it exits with status 2 and stays down."""
    assert re.fullmatch(r".+ <\S+@\S+>\n", host.install_and_query(package, "Maintainer"))
    host.run("vaultdb", "config", "init", "--secure", "--hosts", host.address, CONFIGURATION)
    host.run("chown", "-R", "vaultdb:", "/etc/vaultdb/keys")
    with host.path("/etc/vaultdb/node.env").open("a", encoding="ascii") as file:
        file.write("NODE=--id 0\n")
    host.run("systemctl", "start", "vaultdb", "vaultdb-monitor")
    host.wait_until_well()
    host.wait_for_port(11100)
    wait_until(host.path("/var/lib/vaultdb/monitor.history/history.sqlite").exists, "the monitor has a history")
    assert host.property("ActiveState", "vaultdb-monitor") == "active"
    assert host.property("NRestarts", "vaultdb-monitor") == "0"
    result = host.run("journalctl", "--no-pager", "--unit=vaultdb-monitor")
    assert "Permission denied" not in result
    assert "history" not in result
    assert host.run("ls", "/var/lib/vaultdb/monitor.history").startswith("history.sqlite\n")
    seen = host.run("ls", f"/proc/{host.property('MainPID', 'vaultdb-monitor')}/root/var/lib/vaultdb")
    assert seen == "monitor.history\n"


def is_another(host: Host, process: str, old: str) -> bool:
    return host.command("pgrep", "--full", f"vaultdb node0 {process}").stdout.split() not in ([], [old])


def is_read(host: Host) -> bool:
    try:
        return host.request("GET", "/key/price") == "100.50"
    except (AssertionError, OSError, http.client.HTTPException):  # the node is not serving yet
        return False


def test_systemd_restarts_after_recoverable_failures(host: Host, package: Path) -> None:
    """Promise: a node that cannot start on a full disk is retried until there is space. A node without an id is not
    retried.
    """
    host.install(package)
    host.run("mount", "-t", "tmpfs", "-o", "size=300M", "tmpfs", "/var/lib/vaultdb")
    host.run("chown", "vaultdb:", "/var/lib/vaultdb")
    host.command("systemctl", "start", "vaultdb")
    wait_until(lambda: host.property("ActiveState") == "failed", "a node without its id ends")
    wait_until(lambda: "Missing option '--id'" in host.journal(), "the journal has the reason")
    assert host.property("NRestarts") == "0"

    host.configure()
    host.command("dd", "if=/dev/zero", "of=/var/lib/vaultdb/full", "bs=1M")
    host.run("systemctl", "start", "vaultdb")
    wait_until(lambda: int(host.property("NRestarts")) > 1, "it is tried again and again")
    assert "No space left on device" in host.journal()
    host.run("rm", "/var/lib/vaultdb/full")
    host.wait_until_well()
    supervisor = host.property("MainPID")
    host.run("kill", f"-{signal.SIGKILL}", supervisor)
    wait_until(lambda: host.property("MainPID") not in ("0", supervisor), "systemd starts it anew")
    host.wait_until_well()
    host.run("dpkg", "--purge", "vaultdb")
    assert host.run("ls", "-A", "/var/lib/vaultdb") == ""


def test_three_secure_hosts_set_up_as_documented(package: Path, tmp_path: Path) -> None:
    """Runs the exact commands of docs/getting-started/production.md, and then those of the monitor and security pages.

    Substitutes for `ssh` and `scp` enter the machines' namespaces, and one for `make` supplies the prebuilt package.
    """
    text = (PROJECT / "docs/getting-started/production.md").read_text(encoding="utf-8")
    (lines,) = re.findall(r"^```sh\n(hosts=.*?)^```", text, re.MULTILINE | re.DOTALL)
    network = Network(5)
    hosts: list[Machine] = []
    try:
        for host in range(4):
            hosts.append(Machine(tmp_path / f"host{host}", f"vault{host}", network, host))
        checkout = tmp_path / "checkout"
        checkout.mkdir()
        (checkout / "launcher.py").symlink_to(PROJECT / "launcher.py")
        programs = tmp_path / "programs"
        programs.mkdir()
        write_programs(programs, package, {network.address(host): machine for host, machine in enumerate(hosts)})
        environment = {name: value for name, value in os.environ.items() if not name.startswith("VAULTDB_")}
        environment |= {"HOME": str(tmp_path), "PATH": f"{programs}:{Path(sys.executable).parent}:{os.environ['PATH']}"}

        def run(script: str) -> str:
            with network.inside(4):
                done = subprocess.run(
                    ["sh", "-ec", script], cwd=checkout, env=environment, capture_output=True, text=True, timeout=1200
                )
            assert done.returncode == 0, script + done.stdout + done.stderr
            return done.stdout

        output = run(lines)
        assert "The cluster is available" in output
        assert '{"revision": ' in output, "the write with the new token"
        for node, machine in enumerate(hosts[:3]):
            own = {f"node{node}.{kind}" for kind in ("crt", "key", "peer-key")}
            assert set(os.listdir(machine.path("/etc/vaultdb/keys"))) == {"ca.crt", "peers", "token", *own}

        run("scp dist/vaultdb_*.deb root@10.0.0.4:/tmp; ssh root@10.0.0.4 'apt install -y /tmp/vaultdb_*.deb'")
        pages = ("docs/operating/monitor.md", "docs/operating/security.md")
        assert "100.50" in "".join(run(block.text) for page in pages for block in blocks(page))
        wait_until(lambda: "node3" in run("vaultdb members --config production.toml"), "node3 has joined")
        run("vaultdb status --wait 120 --config production.toml; vaultdb promote node3 --config production.toml")
        for machine in hosts:
            assert "10.0.0.4:11000" in machine.run("vaultdb", "status", "--wait", "120", "--config", CONFIGURATION)
        curl = ("curl", "--fail", "--cacert", "/etc/vaultdb/keys/ca.crt", "-b", "cookies", "-c", "cookies")
        api = "https://localhost:11100/api"
        login = json.dumps({"token": (checkout / "scraper.token").read_text().strip()})
        hosts[0].run(*curl, "--json", login, f"{api}/login")
        wait_until(lambda: "node3" in hosts[0].run(*curl, f"{api}/state"), "the monitor shows the new node")
    finally:
        for machine in hosts:
            machine.close()
        network.close()


def write_programs(directory: Path, package: Path, hosts: dict[str, Machine]) -> None:
    """Write substitutes for `ssh`, `scp` and `make` that support the uses in the documentation."""
    shells = {f"root@{address}": machine.shell for address, machine in hosts.items()}
    roots = {f"root@{address}": str(machine.path("/")) for address, machine in hosts.items()}
    texts = {
        "ssh": f"_, host, *words = sys.argv\nshell = {shells}[host]\n"
        "os.execvp(shell[0], [*shell, 'sh', '-c', ' '.join(words)])\n",
        "scp": "_, *files, target = sys.argv\nhost, path = target.split(':')\n"
        f"for file in files:\n    shutil.copy(file, {roots}[host] + path)\n",
        "make": f"assert sys.argv[1:] == ['deb']\nos.mkdir('dist')\nshutil.copy({str(package)!r}, 'dist')\n",
    }
    for name, text in texts.items():
        (directory / name).write_text(f"#!{sys.executable}\nimport os, shutil, sys\n{text}")
        (directory / name).chmod(0o755)


def test_advice_under_systemd(package: Path, tmp_path: Path) -> None:
    """The commands that health findings recommend work on machines with systemd and this package."""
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
                output = first.command("vaultdb", "status", "--json", "--config", CONFIGURATION).stdout
                found.extend(one for one in json.loads(output)["findings"] if one["code"] == code)
                return bool(found)

            wait_until(is_found, f"the finding {code}")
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
        wait_until(lambda: " rebuild " in finding("not_admitted")["command"], "rebuild is advised")
        start_on_prompt = ' | while read -r line; do echo "$line"; case $line in *"start it now"*) START;; esac; done'
        assert "node2 is rebuilt" in follow("not_admitted", start_on_prompt.replace("START", "systemctl start vaultdb"))
        wait_until_well()

        for _ in range(STARTS_MAX):
            last.run("systemctl", "kill", "--signal=KILL", "vaultdb")
            last.run("systemctl", "restart", "vaultdb")
            wait_until_well()
        assert "node2" in follow("flapping")


def test_advised_system_tools_run(host: Host, package: Path) -> None:
    """`timedatectl set-ntp` is left out, because it would set the clock of the machine that runs the tests."""
    host.install(package)
    host.configure()
    disk = {"sync": {"typical_ms": 300.0, "since_ms": builders.NOW_MS - 61_000}, "disk_full": True}
    link = {"id": 2, "connected": True, "lost_percent": 20, "bad_ms": 9_000}
    status = builders.answer(1, consensus=disk | {"peers": [link]})
    findings = builders.findings_by_code(builders.observed(1, status, host="vault1"))
    for code, shows in (("slow_disk", ""), ("disk_full", "Avail"), ("bad_link", "0% packet loss")):
        command = findings[code].remedy.command.replace("-c 100", "-c 2")
        assert shows in host.run("bash", "-o", "pipefail", "-c", SUDO + command), command

    def doctor(beginning: str, *prefix: str) -> str:
        options = ["--json", "--config", CONFIGURATION, "--set", "backup.target_dir=/root/backups"]
        checks = json.loads(host.command(*prefix, "vaultdb", "doctor", *options).stdout)["checks"]
        return next(one["command"] for one in checks if (one["command"] or "").startswith(beginning))

    host.run("systemd-run", "python3", "-m", "http.server", "--bind", host.address, "11000")
    host.wait_for_port(11000)
    assert "python3" in host.run("sh", "-c", SUDO + doctor("sudo ss"))
    host.run("mkdir", "-m", "700", "-p", "/root/backups")
    assert "backups" in host.run("sh", "-c", doctor("namei", "runuser", "-u", "vaultdb", "--"))
    host.run("install", "-d", "-m", "700", "-o", "vaultdb", "/var/lib/vaultdb/node0")
    as_owner = doctor("sudo -u", "runuser", "-u", "nobody", "--").replace("sudo -u vaultdb", "runuser -u vaultdb --")
    assert re.search(r"ok +data", host.command("sh", "-c", as_owner).stdout)
