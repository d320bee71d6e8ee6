"""End-to-end tests of `vaultdb monitor`: it sends alerts to its receivers, and reports whether they were delivered."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from tests.monitor.alerts.receivers import MailServer, WebReceiver
from tests.monitor.fakes import FakeCluster
from tests.monitor.waiting import eventually
from tests.processes import PATIENCE_S


def command(tmp_path: Path, text: str, *arguments: str, nodes: Sequence[int] = (3,), port: int = 4) -> list[str]:
    """Return the command line for a monitor whose configuration includes `text`."""
    tables = "".join(
        f'[[node]]\nid = {i}\nname = "node{i}"\nhost = "127.0.0.1"\n'
        f"http_port = {http_port}\npeer_port = {1 + 2 * i}\nnative_port = {2 + 2 * i}\n"
        for i, http_port in enumerate(nodes)
    )
    file = tmp_path / "test.toml"
    file.write_text(f"[monitor]\nport = {port}\npoll_ms = 250\n{text}\n{tables}")
    return [sys.executable, "-m", "tests.monitor.patient_cli", "monitor", "--config", str(file), *arguments]


@pytest.mark.long
@pytest.mark.system
def test_a_receiver_is_notified_once_of_a_node_outage_and_once_of_recovery(
    cluster: FakeCluster, free_port: int, receiver: WebReceiver, tmp_path: Path
) -> None:
    """Covers the whole path from /status to a receiver that rejects the first attempt. Also checks the heartbeat."""
    receiver.answers = [503]
    pulse = WebReceiver()
    text = f'[[monitor.webhook]]\nurl = "{receiver.url}/hook"\n[monitor.heartbeat]\nurl = "{pulse.url}/ping"\n'
    line = command(tmp_path, text + "interval_ms = 250", nodes=cluster.http_ports, port=free_port)
    log = tmp_path / "log"
    with log.open("w") as errors, subprocess.Popen(line, stderr=errors) as monitor:
        try:
            eventually("it beats", lambda: len(pulse.requests) >= 2)
            cluster.lose(1)
            eventually("it tells again of the beginning", lambda: len(receiver.requests) >= 2)
            cluster.regain(1)
            eventually("it has told of the end", lambda: log.read_text().count('"alert sent"') >= 2)
        finally:
            monitor.terminate()
            monitor.wait(PATIENCE_S)
            pulse.stop()
    refused, begun, ended = receiver.bodies
    assert refused == begun
    assert (begun["event"], ended["event"]) == ("begun", "ended")
    assert [finding["code"] for finding in begun["findings"]] == ["node_down"]
    assert [finding["code"] for finding in ended["findings"]] == ["node_down"]
    assert pulse.requests[0] == ("GET", "/ping", None)
    lines = [json.loads(line) for line in log.read_text().splitlines() if '"alerts"' in line]
    assert [line["event"] for line in lines][-2:] == ["alert sent", "alert sent"]
    assert {line.get("process") for line in lines} == {"monitor"}


@pytest.mark.long
@pytest.mark.system
def test_a_monitor_that_was_killed_leaves_no_incident_open(
    cluster: FakeCluster, free_port: int, receiver: WebReceiver, tmp_path: Path
) -> None:
    """The finding ends while no monitor is running. The next monitor resolves the PagerDuty incident that the first one
    opened.
    """
    key = tmp_path / "key"
    key.write_text("k")
    key.chmod(0o600)
    text = f'[[monitor.webhook]]\nformat = "pagerduty"\nurl = "{receiver.url}"\nkey_file = "{key}"'
    line = command(tmp_path, text, nodes=cluster.http_ports, port=free_port)
    store = tmp_path / "data" / "monitor.history" / "history.sqlite"
    with subprocess.Popen(line, stderr=subprocess.DEVNULL) as monitor:
        cluster.lose(1)
        eventually("it opens an incident", lambda: receiver.requests)
        eventually("it remembers that", lambda: b"has_arrived" in b"".join(map(Path.read_bytes, files_beside(store))))
        monitor.kill()
    cluster.regain(1)
    with subprocess.Popen(line, stderr=subprocess.DEVNULL) as monitor:
        eventually("it closes the incident", lambda: len(receiver.requests) >= 2)
        monitor.terminate()
    opened, closed = receiver.bodies
    assert (opened["event_action"], closed["event_action"]) == ("trigger", "resolve")
    assert opened["dedup_key"] == closed["dedup_key"]


def files_beside(path: Path) -> list[Path]:
    return [one for one in path.parent.glob(f"{path.name}*") if one.exists()]


@pytest.mark.long
@pytest.mark.system
def test_each_receiver_is_tried(receiver: WebReceiver, mail_server: Callable[..., MailServer], tmp_path: Path) -> None:
    receiver.answers = [200]
    broken, server = WebReceiver(404), mail_server()
    text = (
        f'[[monitor.webhook]]\nurl = "{receiver.url}"\n'
        f'[[monitor.webhook]]\nformat = "slack"\nurl = "{broken.url}/s3cret"\n'
        f'[monitor.mail]\nto = ["a@example.com"]\nsender = "b@example.com"\nport = {server.port}\nencryption = "none"'
    )
    done = subprocess.run(command(tmp_path, text, "--test-alert"), capture_output=True, text=True, check=False)
    broken.stop()
    assert done.stdout.splitlines() == [
        "webhook 1 (json): arrived",
        "webhook 2 (slack): did not arrive: the alert receiver returned HTTP status 404",
        "mail to a@example.com: arrived",
    ]
    assert done.returncode == 1
    assert receiver.bodies[0]["event"] == "test"
    assert "nothing is wrong" in server.mails[0]
    done = subprocess.run(command(tmp_path, "", "--test-alert"), capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert "no alert receivers" in done.stderr
