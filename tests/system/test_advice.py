"""Tests that the command suggested by each health finding fixes the problem when run as printed, from any directory."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.harness.encrypted import CURVE, TLS, EncryptedCluster
from tests import fork_server
from tests.monitor.alerts.receivers import WebReceiver
from tests.processes import PATIENCE_S, wait_until
from tests.system.conftest import secure_in_ci
from vaultdb import __version__, config
from vaultdb.cluster import health
from vaultdb.cluster.provisioning.authority import CertificateAuthority
from vaultdb.errors import Unavailable, Unknown
from vaultdb.health import remedies
from vaultdb.health.observations import Observer
from vaultdb.net import tokens

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]


class Site(EncryptedCluster):
    """Three nodes. A secure site has TLS, CURVE and tokens."""

    def __init__(self, *, is_secure: bool) -> None:
        super().__init__(3, TLS | CURVE if is_secure else {})
        self.token = ""
        """The token that the test uses to query the nodes."""
        self.backups = self.directory / "my backups"
        self.settings.extend(["--set", f"backup.target_dir={self.backups}"])
        if is_secure:
            file = self.directory / "keys/token"
            digest = tokens.ensure_root_token(file)
            self.settings.extend(["--set", "security.tokens=true", "--set", f"security.token_file={file}"])
            self.settings.extend(["--set", f'security.root_token_sha256="{digest}"'])
            self.token = file.read_text().strip()
        self._shells: list[subprocess.Popen[str]] = []
        self._python = self.directory / "programs" / "python3"
        self._python.parent.mkdir()
        script, self._descriptors = fork_server.python_script()
        self._python.write_text(f"#!/bin/sh\n{script}\n")
        self._python.chmod(0o755)

    def login(self) -> dict[str, str]:
        return tokens.headers(self.token)

    def spawn(self, command: str | list[str], **options: Any) -> subprocess.Popen[str]:
        """Start a command in a new process group, which `close` kills."""
        path = f"{self._python.parent}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = os.environ | {"PATH": path, "XDG_CACHE_HOME": str(self.directory / "cache")}
        options.setdefault("stdout", subprocess.DEVNULL)
        options["pass_fds"] = self._descriptors
        line = command if isinstance(command, str) else f"exec {shlex.join(command)}"
        words = ["sh", "-c", line.replace(f"{sys.executable} ", "python3 ")]
        self._shells.append(
            subprocess.Popen(
                words, cwd="/", env=environment, stderr=subprocess.STDOUT, text=True, process_group=0, **options
            )
        )
        return self._shells[-1]

    def follow(self, command: str) -> str:
        shell = self.spawn(command, stdout=subprocess.PIPE)
        output, _ = shell.communicate(timeout=2 * PATIENCE_S)
        assert shell.returncode == 0, f"{command}: {output}"
        return output

    def findings(self, reporter: int | None) -> list[dict[str, Any]]:
        """Return the findings reported by the node `reporter`, or by `status` if it is None."""
        if reporter is None:
            return list(json.loads(self.launch("status", "--json", is_checked=False).stdout)["findings"])
        with contextlib.suppress(Unavailable, Unknown):
            return list(self.request(reporter, "GET", "/cluster/health").json.get("findings", []))
        return []

    def advice(self, code: str, reporter: int | None = 0) -> str:
        """Wait for a finding, and return its command."""
        found: list[str] = []

        def is_found() -> bool:
            found.extend(one["command"] or "" for one in self.findings(reporter) if one["code"] == code)
            return bool(found)

        wait_until(is_found, f"the finding {code}")
        return found[0]

    def wait_until_well(self) -> None:
        self.launch("status", "--wait", str(int(PATIENCE_S)))

    def close(self) -> None:
        super().close()
        for shell in self._shells:
            if shell.poll() is None:
                os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()


def sites(*, is_secure: bool) -> Iterator[Site]:
    site = Site(is_secure=is_secure)
    try:
        yield site
    finally:
        site.close()


@pytest.fixture
def site(is_secure: bool) -> Iterator[Site]:
    """A site that has not been started yet."""
    yield from sites(is_secure=is_secure)


@pytest.fixture
def secure_site() -> Iterator[Site]:
    yield from sites(is_secure=True)


@pytest.mark.long
def test_a_wiped_node_is_rebuilt(site: Site) -> None:
    site.start()
    if site.token:  # use a token like a monitor's, which a node without data cannot verify
        site.token = site.launch("token", "create", "monitor", "--may", "metrics").stdout.strip()
    site.kill(2)
    restart = site.advice("node_down")
    shutil.rmtree(site.directory / "node2")
    site.spawn(restart).wait(PATIENCE_S)
    wait_until(lambda: " rebuild node2 " in site.advice("not_admitted"), "rebuild is advised")
    assert "node2 is rebuilt" in site.follow(site.advice("not_admitted"))
    site.wait_until_well()


@pytest.mark.long
def test_advice_under_a_launcher(site: Site) -> None:
    site.backups.mkdir()
    site.start()
    site.follow(site.advice("no_backup"))
    assert json.loads((site.backups / "verified.json").read_text())
    for code, reporter in (("node_down", None), ("quorum_at_risk", 0)):
        site.kill(2)
        assert "node2 is serving" in site.follow(site.advice(code, reporter))
    assert "node2" in site.follow(site.advice("flapping"))

    site.kill(2)
    for path in (site.directory / "node2/log").iterdir():
        path.write_bytes(b"damaged" * 1_000)
    site.launch("restart", "node2", is_checked=False)
    assert "node2 is rebuilt" in site.follow(site.advice("node_down", None))

    site.stop()
    site.follow(site.advice("no_quorum", None))
    site.wait_until_well()


@pytest.mark.long
@secure_in_ci
def test_advice_without_a_launcher(site: Site) -> None:
    for node in range(3):
        site.spawn(site.command("node", "--id", str(node)))
    site.wait_until_well()
    for reporter in (None, 0):
        site.kill(2)
        site.spawn(site.advice("node_down", reporter))
        site.wait_until_well()
    frozen = site.pause(2)
    try:
        commands: list[str] = []

        def is_missed() -> bool:
            commands.extend(one["command"] for one in site.findings(0) if one["node"] == "node2")
            return bool(commands)

        wait_until(is_missed, "node2 is missed")
        site.spawn(commands[0])
        site.wait_until_well()
    finally:
        site.resume(frozen)


@pytest.mark.long
@secure_in_ci
def test_a_node_that_joined_is_not_left_to_the_launcher(site: Site) -> None:
    site.start()
    if site.token:
        site.launch("config", "keys", "node3", "--host", site.host)
    site.spawn(site.command("node", "--join", f"{site.host}:{site.base_port}", "--name", "node3"))

    def serves() -> bool:
        with contextlib.suppress(Unavailable, Unknown):
            return bool(site.status(3).get("ready"))
        return False

    wait_until(serves, "node3 serves")
    site.kill(3)
    site.spawn(site.advice("node_down"))
    wait_until(serves, "node3 serves again")


@pytest.mark.long
def test_advice_about_certificates_and_tokens(secure_site: Site) -> None:
    site, keys = secure_site, secure_site.directory / "keys"
    CertificateAuthority.read(keys / "ca.crt").issue(
        keys / "node1.crt", keys / "node1.key", "node1", [site.host], days=5
    )
    site.start()
    site.follow(site.advice("certificate"))
    wait_until(lambda: site.findings(None) == [], "the certificate is renewed")
    site.restart(1)
    site.wait_until_well()

    site.launch("token", "create", "monitor", "--may", "metrics")
    wrong = site.directory / "monitor-token"
    wrong.touch(0o600)
    wrong.write_text(tokens.generate())
    port = site.monitor_port + 1
    own = ["--set", f"monitor.port={port}", "--set", f"monitor.history_dir={site.directory}/second"]
    with contextlib.ExitStack() as cleanup:
        receiver = WebReceiver()
        cleanup.callback(receiver.stop)
        with site.config_path.open("a") as file:
            file.write(f'\n[[monitor.webhook]]\nurl = "{receiver.url}"\n')
        site.spawn(["env", "no_proxy=*", f"{tokens.FILE_VARIABLE}={wrong}", *site.command("monitor"), *own])
        wait_until(lambda: bool(receiver.bodies), "the monitor misses its token")
    site.token = site.follow(receiver.bodies[0]["findings"][0]["command"]).strip()
    wait_until(lambda: site.status(0)["ready"], "the new token shows that node0 is ready")


@pytest.mark.long
def test_advice_for_a_new_node_for_tokens_and_for_releases(site: Site) -> None:
    site.config_path.write_text(site.config_text([0, 1]))
    site.start()
    site.config_path.write_text(site.config_text(range(3)))
    site.spawn(site.command("node", "--id", "2"))
    site.follow(site.advice("not_a_member", 2))
    site.wait_until_well()
    assert site.full_status(2)["role"] in ("follower", "leader")

    # The other findings appear only after a day, so their commands are built directly, for this cluster.
    words = site.command()
    observer = Observer(program=shlex.join(words[:2]), options=tuple(words[2:]))
    loaded = config.load(site.config_path, overrides=site.settings[1::2])
    cluster = health.check(loaded, observer, everywhere=True).view.observation(observer)
    assert __version__ in site.follow(remedies.version(cluster, cluster.nodes[0]).command)
    if site.token:
        site.launch("token", "create", "expiring", "--may", "metrics")
        assert "expiring" in site.follow(observer.command("token", "list"))
    supervisor = site.pids(0)["supervisor"]
    site.follow(remedies.reinstall(cluster, cluster.nodes[0]).command)
    site.wait_until_well()
    assert site.pids(0)["supervisor"] != supervisor
