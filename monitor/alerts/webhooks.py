"""Sends alerts to webhooks, in VaultDB's own JSON format, as Slack messages, or as PagerDuty events (Events API v2)."""

from __future__ import annotations

import hashlib
import json
from typing import Any

from monitor.alerts.http_request import read_secret, send_request, url_of
from monitor.alerts.message import AlertEvent, AlertItem, AlertMessage
from vaultdb.config import PAGERDUTY_URL, WebhookSettings
from vaultdb.health.findings import Severity

_SUMMARY_CHARACTERS_MAX = 1024
"""The longest summary that PagerDuty accepts."""


class WebhookReceiver:
    needs_order = True

    def __init__(self, number: int, settings: WebhookSettings) -> None:
        """`number` is the webhook's position in the configuration, counted from 1."""
        self._settings = settings
        self.name = f"webhook {number} ({settings.format})"
        self.severity = Severity(settings.severity)
        self.identity = json.dumps([settings.format, settings.url, settings.url_file, settings.key_file])
        """Identifies the receiver regardless of its position in the configuration. It may contain a secret."""

    def send(self, message: AlertMessage) -> None:
        """Post the message to the webhook. Raises DeliveryFailed."""
        settings = self._settings
        if settings.format == "pagerduty":
            url = url_of(settings.url, settings.url_file) if settings.url or settings.url_file else PAGERDUTY_URL
            key = read_secret(settings.key_file, "routing key")
            for item in message.items:
                send_request(url, for_pagerduty(message, item, key))
            return
        url = url_of(settings.url, settings.url_file)
        send_request(url, for_slack(message) if settings.format == "slack" else as_json(message))


def as_json(message: AlertMessage) -> dict[str, Any]:
    return {
        "event": message.event,
        "cluster": message.cluster,
        "at_ms": message.at_ms,
        "headline": message.headline,
        "findings": [item.to_json(message.at_ms) for item in message.items],
    }


def for_slack(message: AlertMessage) -> dict[str, Any]:
    text = "\n".join([f"*{message.headline}*", *message.lines])
    for character, escaped in (("&", "&amp;"), ("<", "&lt;"), (">", "&gt;")):
        text = text.replace(character, escaped)
    return {"text": text}


def for_pagerduty(message: AlertMessage, item: AlertItem, routing_key: str) -> dict[str, Any]:
    """Return the PagerDuty event for one health problem, since PagerDuty resolves each separately.

    The `dedup_key` depends only on the cluster and on the kind and place of the problem, so it is the same after a
    restart of the monitor.
    """
    finding = item.finding
    subject = json.dumps([message.cluster, *finding.subject])
    event = {
        "routing_key": routing_key,
        "event_action": "resolve" if message.event is AlertEvent.ENDED else "trigger",
        "dedup_key": f"vaultdb-{hashlib.blake2b(subject.encode(), digest_size=16).hexdigest()}",
    }
    if message.event is AlertEvent.ENDED:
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
            "custom_details": item.to_json(message.at_ms),
        },
    }
