"""Sends alerts by mail, over SMTP (RFC 5321)."""

from __future__ import annotations

import contextlib
import email.policy
import hashlib
import re
import smtplib
from email.message import EmailMessage
from email.utils import format_datetime

from monitor import limits
from monitor.alerts.http_request import DeliveryFailed, deadline, read_secret
from monitor.alerts.message import AlertEvent, AlertMessage
from vaultdb.config import MailSettings
from vaultdb.health.findings import Severity
from vaultdb.net import tls

_POLICY = email.policy.SMTP.clone(cte_type="7bit")
"""Mails use a 7-bit transfer encoding, because not every server supports 8BITMIME."""
_TOO_MANY_RECIPIENTS = 552
"""As a reply to RCPT, this code is a temporary failure (RFC 5321, 4.5.3.1.10)."""


class MailReceiver:
    """Sends alerts to one mail address. Each recipient has its own SMTP transactions and retries, so a full mailbox
    does not affect the others.
    """

    needs_order = False
    """The order of delivery does not matter, because mail programs sort by the Date header."""

    def __init__(self, settings: MailSettings, recipient: str) -> None:
        self._settings = settings
        self._recipient = recipient
        self.name = self.identity = identity_of(recipient)
        self.severity = Severity(settings.severity)

    def send(self, message: AlertMessage) -> None:
        """Submit the message to the mail server. Raises DeliveryFailed."""
        is_test = message.event is AlertEvent.TEST
        timeout_s = (limits.MAIL_TEST_TIMEOUT_MS if is_test else limits.MAIL_TIMEOUT_MS) / 1000
        try:
            self._submit(build_mail(message, self._settings).as_bytes(), timeout_s)
        except smtplib.SMTPResponseException as error:
            raise _refusal(error.smtp_code, error.smtp_error) from error
        except UnicodeError as error:
            raise DeliveryFailed("monitor.mail.host is not a valid host name") from error
        except OSError as error:
            if _is_timeout(error):
                raise DeliveryFailed("the connection to the mail server timed out") from error
            if isinstance(error, smtplib.SMTPException):
                raise DeliveryFailed(str(error)) from error
            raise DeliveryFailed(f"the mail server cannot be reached: {tls.reason(error)}") from error

    def _submit(self, content: bytes, timeout_s: float) -> None:
        settings = self._settings
        password = read_secret(settings.password_file, "password") if settings.user else ""
        if not (settings.user + password).isascii():
            raise DeliveryFailed("the user name and password for the mail server must contain only ASCII characters")
        server: smtplib.SMTP
        if settings.encryption == "tls":
            server = smtplib.SMTP_SSL(settings.host, settings.port, timeout=timeout_s, context=tls.Trust().context())
        else:
            server = smtplib.SMTP(settings.host, settings.port, timeout=timeout_s)
        try:
            with deadline(lambda: server.sock, 4 * timeout_s):
                if settings.encryption == "starttls":
                    server.starttls(context=tls.Trust().context())
                if settings.user:
                    server.login(settings.user, password)
                self._begin(server)
                server.send(re.sub(rb"(?m)^\.", b"..", content) + b".\r\n")
            _confirm(server, 2 * timeout_s)
        finally:
            _quit(server)

    def _begin(self, server: smtplib.SMTP) -> None:
        """Send the commands that precede the content."""
        server.ehlo_or_helo_if_needed()
        _expect(2, *server.mail(self._settings.sender or ""))
        code, reply = server.rcpt(self._recipient)
        if code == _TOO_MANY_RECIPIENTS:
            raise DeliveryFailed(str(_refusal(code, reply)))
        _expect(2, code, reply)
        _expect(3, *server.docmd("DATA"))


def identity_of(*recipients: str) -> str:
    return f"mail to {', '.join(recipients)}"


def build_mail(message: AlertMessage, settings: MailSettings) -> EmailMessage:
    """Return the mail. Its Message-ID is the same in every attempt, so that a mailbox can discard a duplicate."""
    digest = hashlib.blake2b(repr((message.cluster, message.lines)).encode(), digest_size=12).hexdigest()
    mail = EmailMessage(_POLICY)
    mail["Subject"] = message.headline
    mail["From"] = settings.sender
    mail["To"] = ", ".join(settings.to)
    mail["Date"] = format_datetime(message.time)
    mail["Message-ID"] = f"<{message.at_ms}.{digest}@{(settings.sender or '').rpartition('@')[2]}>"
    mail["Auto-Submitted"] = "auto-generated"
    source = f"Sent by the monitor of the VaultDB cluster {message.cluster}."
    mail.set_content("\n\n".join([*message.lines, source]) + "\n")
    return mail


def _confirm(server: smtplib.SMTP, timeout_s: float) -> None:
    """Wait for the server to accept the mail's content. After a timeout the mail is not retried, because a slow server
    probably has it already.
    """
    assert server.sock is not None
    server.sock.settimeout(timeout_s)
    try:
        with deadline(lambda: server.sock, 2 * timeout_s):
            _expect(2, *server.getreply())
    except smtplib.SMTPServerDisconnected as error:
        if not _is_timeout(error):
            raise  # a lost connection counts as 451 (RFC 5321, 3.8)
        reason = f"the mail server received the mail, but did not confirm it within {timeout_s:.0f} s"
        raise DeliveryFailed(reason, is_final=True) from error


def _quit(server: smtplib.SMTP) -> None:
    """End the session. The outcome of the mail does not depend on the reply."""
    timeout_s = limits.ALERT_TIMEOUT_MS / 1000
    with contextlib.suppress(OSError), deadline(lambda: server.sock, timeout_s):
        if server.sock is not None:
            server.sock.settimeout(timeout_s)
            server.quit()
    server.close()


def _is_timeout(error: OSError) -> bool:
    """Return whether the error is or was caused by a timeout, which smtplib reports as a closed connection."""
    return isinstance(error, TimeoutError) or isinstance(error.__context__, TimeoutError)


def _expect(first_digit: int, code: int, reply: bytes) -> None:
    if code // 100 != first_digit:
        raise _refusal(code, reply)


def _refusal(code: int, reply: bytes | str) -> DeliveryFailed:
    text = reply.decode(errors="replace") if isinstance(reply, bytes) else reply
    return DeliveryFailed(f"the mail server returned {code} {' '.join(text.split())}", is_final=code >= 500)
