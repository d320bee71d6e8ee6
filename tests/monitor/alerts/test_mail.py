"""Tests of email alerts, which are sent to a fake mail server."""

from __future__ import annotations

import contextlib
import email
import email.policy
import hashlib
import smtplib
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from monitor import limits
from monitor.alerts import mail, notifications
from monitor.alerts.http_request import DeliveryFailed
from monitor.alerts.mail import MailReceiver
from monitor.alerts.manager import AlertManager
from monitor.store import MonitorStore
from tests.certificates import made_certificates
from tests.monitor.alerts.messages import NOW_MS, begun, finding
from tests.monitor.alerts.receivers import HANG_UP, SILENCE, MailServer
from tests.processes import wait_until
from vaultdb.cluster import defaults
from vaultdb.config import MailSettings
from vaultdb.health.tracker import FindingTracker

Start = Callable[..., MailServer]


def settings_for(server: MailServer, **settings: Any) -> MailSettings:
    """Return mail settings with two recipients."""
    plain: dict[str, Any] = {
        "to": ("a@example.com", "b@example.com"),
        "sender": "vaultdb@example.com",
        "encryption": "none",
    }
    return MailSettings(port=server.port, **(plain | settings))


def mail_over(server: MailServer, **settings: Any) -> MailReceiver:
    return MailReceiver(settings_for(server, **settings), "a@example.com")


def test_a_mail_describes_the_findings(mail_server: Start) -> None:
    server = mail_server()
    mail_over(server).send(begun(finding(), finding(node="node4")))
    delivered = email.message_from_string(server.mails[0], policy=email.policy.default)
    assert delivered["Subject"] == "production: node3 is <down> & out (and 1 more)"
    assert delivered["To"] == "a@example.com, b@example.com"
    assert delivered["From"] == "vaultdb@example.com"
    assert delivered["Date"] == "Thu, 31 Dec 2026 06:53:20 +0000"
    assert "On vault3, run: sudo systemctl restart vaultdb" in " ".join(delivered.get_content().split())
    assert "node4 is" in delivered.get_content()


def test_the_login_is_encrypted(mail_server: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = made_certificates(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", files["ca_file"])
    server = mail_server((f"{tmp_path}/monitor.crt", f"{tmp_path}/monitor.key"))
    password = tmp_path / "password"
    password.touch(0o600)
    password.write_text("pass word\n")
    login = {"user": "vaultdb", "password_file": str(password)}
    mail_over(server, encryption="starttls", **login).send(begun())
    assert len(server.mails) == 1
    verbs = [command.split()[0].upper() for command in server.commands]
    assert verbs.index("STARTTLS") < verbs.index("AUTH")


@pytest.mark.parametrize(
    ("replies", "is_final", "reason"),
    [
        ({"MAIL": "451 later"}, False, "the mail server returned 451 later"),
        ({"DATA": "554 no"}, True, "the mail server returned 554 no"),
        ({"RCPT": "450 busy"}, False, "the mail server returned 450 busy"),
        ({"RCPT": "550 unknown"}, True, "the mail server returned 550 unknown"),
        ({"RCPT": "552 too many recipients"}, False, "the mail server returned 552"),
        ({"END": "451 later"}, False, "the mail server returned 451 later"),
        ({"END": "554 spam", "QUIT": HANG_UP}, True, "the mail server returned 554 spam"),
        ({"END": HANG_UP}, False, "Connection unexpectedly closed"),
    ],
)
def test_a_refusal_is_an_error(mail_server: Start, replies: dict[str, str], is_final: bool, reason: str) -> None:
    with pytest.raises(DeliveryFailed) as caught:
        mail_over(mail_server(**replies)).send(begun())
    assert caught.value.is_final == is_final
    assert str(caught.value).startswith(reason)


@pytest.mark.parametrize("reply", ["250 ok", "421 closing", "what?", HANG_UP, SILENCE])
def test_the_reply_to_quit_does_not_matter(mail_server: Start, reply: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ALERT_TIMEOUT_MS", 50)
    server = mail_server(QUIT=reply)
    mail_over(server).send(begun())
    assert len(server.mails) == 1


def test_a_mail_that_is_not_confirmed_in_time_is_not_sent_again(
    mail_server: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    confirm, timeouts_s = mail._confirm, []

    def confirm_with_short_timeout(server: smtplib.SMTP, timeout_s: float) -> None:
        timeouts_s.append(timeout_s)
        confirm(server, 0.05)

    monkeypatch.setattr(mail, "_confirm", confirm_with_short_timeout)
    monkeypatch.setattr(mail, "deadline", lambda *_: contextlib.nullcontext())
    with pytest.raises(DeliveryFailed, match="did not confirm") as caught:
        mail_over(mail_server(END=SILENCE)).send(begun())
    assert caught.value.is_final
    assert timeouts_s == [600], "RFC 5321, 4.5.3.2.6"


def test_the_content_is_ascii_with_doubled_dots_and_a_stable_id(mail_server: Start) -> None:
    server = mail_server()
    message = replace(begun(replace(finding(), why="größer")), cluster="a\n.b")
    mail_over(server).send(message)
    mail_over(server).send(message)
    assert server.mails[0] == server.mails[1]
    assert server.mails[0].isascii()
    assert "\n..b" in server.mails[0]


class MailingMonitor:
    """Runs a monitor's alert manager, with the mail recipients of `settings_for` as its only receivers."""

    def __init__(self, server: MailServer, directory: Path, tracker: FindingTracker) -> None:
        config = defaults.load(data_dir=str(directory))
        config = replace(config, monitor=replace(config.monitor, mail=settings_for(server)))
        self.store, self._tracker = MonitorStore(directory, {notifications.KIND: limits.WEEK_MS}), tracker
        self.alerts = AlertManager(config, self.store, tracker)
        self._minutes = count(1)

    def see(self, *nodes: str) -> None:
        """Let two minutes pass in which these nodes are down."""
        for _ in range(2):
            now_ms = 60_000 * next(self._minutes)
            self._tracker.update([finding(node=node) for node in nodes], NOW_MS + now_ms)
            self.alerts.update(self._tracker, now_ms * 10**6, NOW_MS + now_ms, lambda _: False)
            self.alerts.tick(now_ms * 10**6)


def test_a_deferred_recipient_is_retried_alone(mail_server: Start, tmp_path: Path) -> None:
    """The other recipient gets no second copy, and does not wait for later alerts."""
    server = mail_server(**{"b@example.com": "451 greylisted"})
    monitor = MailingMonitor(server, tmp_path, FindingTracker())
    monitor.see("node1")
    monitor.see("node1", "node2")
    wait_until(lambda: len(server.recipients) == 2 and "rcpt TO:<b@example.com>" in server.commands, "b is deferred")
    server.replies.clear()
    wait_until(lambda: len(server.recipients) >= 4, "b has both mails")
    assert server.recipients == ["a@example.com"] * 2 + ["b@example.com"] * 2
    assert server.mails[:2] == server.mails[2:]
    monitor.store.close()


def test_alerts_sent_to_all_recipients_by_the_last_release_stay_open(mail_server: Start, tmp_path: Path) -> None:
    store, tracker = MonitorStore(tmp_path, {notifications.KIND: limits.WEEK_MS}), FindingTracker()
    old = notifications.NotificationLog(
        hashlib.blake2b(b"mail to a@example.com, b@example.com", digest_size=8).hexdigest(), store
    )
    old.mark_notified(finding())
    old.record_outcome(begun(), has_arrived=True)
    store.close()
    tracker.restore([finding()], NOW_MS)
    server = mail_server()
    monitor = MailingMonitor(server, tmp_path, tracker)
    monitor.see("node3")
    monitor.see()
    wait_until(lambda: len(server.mails) >= 2, "both have a mail")
    assert ["resolved: node3" in delivered for delivered in server.mails] == [True, True]
    monitor.store.close()


def test_a_server_without_encryption_gets_nothing(mail_server: Start) -> None:
    """The settings require STARTTLS. Planted bug: the monitor falls back to clear text."""
    server = mail_server()
    with pytest.raises(DeliveryFailed, match="STARTTLS"):
        mail_over(server, encryption="starttls").send(begun())
    assert server.mails == []


def test_a_password_that_cannot_be_sent_is_reported(mail_server: Start, tmp_path: Path) -> None:
    """The error says that the password must be ASCII, and nothing is sent. Planted bug: the error is reported as a
    problem with the host.
    """
    password = tmp_path / "password"
    password.touch(0o600)
    password.write_text("pässword")
    server = mail_server()
    with pytest.raises(DeliveryFailed, match="only ASCII characters"):
        mail_over(server, encryption="starttls", user="vaultdb", password_file=str(password)).send(begun())
    assert server.commands == []
