"""The settings for the receivers of alerts. They can be set only in the file."""

from __future__ import annotations

from typing import Literal, Self

from pydantic import model_validator
from pydantic.dataclasses import dataclass

from vaultdb.config.fields import STRICT, AlertSeverity, FileName, Host, MailAddress, Ms, Port, Url, without_faults

PAGERDUTY_URL = "https://events.pagerduty.com/v2/enqueue"


@dataclass(frozen=True, config=STRICT)
class WebhookSettings:
    """A webhook to which the monitor sends alerts."""

    format: Literal["json", "slack", "pagerduty"] = "json"
    """The request format: json, slack or pagerduty."""
    url: Url | None = None
    """The URL to call."""
    url_file: FileName = ""
    """A file that contains the URL. Use this if the URL is secret."""
    key_file: FileName = ""
    """A file that contains the PagerDuty routing key."""
    severity: AlertSeverity = "warning"
    """The minimum alert severity: critical, warning or info."""

    @model_validator(mode="after")
    def _is_complete(self) -> Self:
        faults = []
        if self.url and self.url_file:
            faults.append("set either url or url_file, not both")
        if (self.format == "pagerduty") != bool(self.key_file):
            faults.append('format "pagerduty" and key_file must be set together')
        if self.format != "pagerduty" and not (self.url or self.url_file):
            faults.append("url or url_file is required")
        return without_faults(self, faults)


@dataclass(frozen=True, config=STRICT)
class MailSettings:
    """The SMTP server and the recipients for alerts by mail."""

    to: tuple[MailAddress, ...] = ()
    """The recipients. If there are none, no mail is sent."""
    sender: MailAddress | None = None
    """The sender's email address."""
    host: Host = "127.0.0.1"
    """The SMTP server."""
    port: Port = 587
    """The SMTP server's port."""
    encryption: Literal["starttls", "tls", "none"] = "starttls"
    """How the connection is encrypted: starttls, tls or none."""
    user: str = ""
    """The user name for SMTP authentication. Leave it empty to skip authentication."""
    password_file: FileName = ""
    """A file that contains the password."""
    severity: AlertSeverity = "warning"
    """The minimum alert severity: critical, warning or info."""

    @model_validator(mode="after")
    def _is_complete(self) -> Self:
        faults = []
        if self.to and not self.sender:
            faults.append("`sender` is required when `to` is set")
        if bool(self.user) != bool(self.password_file):
            faults.append("user and password_file must be set together")
        if self.user and self.encryption == "none":
            faults.append('encryption must be "starttls" or "tls" when `user` is set, to protect the password')
        return without_faults(self, faults)


@dataclass(frozen=True, config=STRICT)
class HeartbeatSettings:
    """A service that raises an alarm when the monitor stops calling it."""

    url: Url | None = None
    """The URL to call."""
    url_file: FileName = ""
    """A file that contains the URL. Use this if the URL is secret."""
    interval_ms: Ms = 60_000
    """The interval between calls."""

    @model_validator(mode="after")
    def _is_clear(self) -> Self:
        return without_faults(self, ["set either url or url_file, not both"] if self.url and self.url_file else [])
