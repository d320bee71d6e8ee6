"""Receivers over HTTP: our own JSON, Slack's incoming webhooks, and PagerDuty's Events API v2."""

from __future__ import annotations

import hashlib
import json
from typing import Any

from monitor.alerts.calling import call, secret_in, url_of
from monitor.alerts.message import Event, Item, Message
from vaultdb.config import PAGERDUTY_URL, WebhookSettings
from vaultdb.health.findings import Severity

_SUMMARY_CHARACTERS_MAX = 1024
"""PagerDuty refuses longer ones."""


class Webhook:
    needs_order = True

    def __init__(self, number: int, settings: WebhookSettings) -> None:
        """`number`: its place among the webhooks of the configuration, from 1."""
        self._settings = settings
        self.name = f"webhook {number} ({settings.format})"
        self.severity = Severity(settings.severity)
        self.place = json.dumps([settings.format, settings.url, settings.url_file, settings.key_file])
        """Tells receivers apart, in whatever order they are configured. It may have a secret."""

    def send(self, message: Message) -> None:
        """Raises Undelivered."""
        settings = self._settings
        if settings.format == "pagerduty":
            url = url_of(settings.url, settings.url_file) if settings.url or settings.url_file else PAGERDUTY_URL
            key = secret_in(settings.key_file, "routing key")
            for item in message.items:
                call(url, for_pagerduty(message, item, key))
            return
        url = url_of(settings.url, settings.url_file)
        call(url, for_slack(message) if settings.format == "slack" else as_json(message))


def as_json(message: Message) -> dict[str, Any]:
    return {
        "event": message.event,
        "cluster": message.cluster,
        "at_ms": message.at_ms,
        "headline": message.headline,
        "findings": [item.record(message.at_ms) for item in message.items],
    }


def for_slack(message: Message) -> dict[str, Any]:
    text = "\n".join([f"*{message.headline}*", *message.lines])
    for character, escaped in (("&", "&amp;"), ("<", "&lt;"), (">", "&gt;")):
        text = text.replace(character, escaped)
    return {"text": text}


def for_pagerduty(message: Message, item: Item, routing_key: str) -> dict[str, Any]:
    """An event for one finding: PagerDuty resolves them one by one. It recognises those that it has been told before,
    also by a monitor that was restarted since.
    """
    finding = item.finding
    subject = json.dumps([message.cluster, *finding.subject])
    event = {
        "routing_key": routing_key,
        "event_action": "resolve" if message.event is Event.ENDED else "trigger",
        "dedup_key": f"vaultdb-{hashlib.blake2b(subject.encode(), digest_size=16).hexdigest()}",
    }
    if message.event is Event.ENDED:
        return event
    return event | {
        "client": "VaultDB",
        "payload": {
            "summary": f"{message.cluster}: {item.line(message.at_ms)}"[:_SUMMARY_CHARACTERS_MAX],
            "source": finding.node or message.cluster,
            "severity": finding.severity,
            "timestamp": message.time.isoformat(),
            "group": message.cluster,
            "class": finding.code,
            "custom_details": item.record(message.at_ms),
        },
    }
