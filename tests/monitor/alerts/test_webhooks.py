"""Tests of the HTTP requests that webhook receivers get."""

from __future__ import annotations

from pathlib import Path

import pytest

from monitor.alerts.http_request import DeliveryFailed
from monitor.alerts.webhooks import WebhookReceiver
from tests.monitor.alerts.messages import NOW_MS, begun, ended, finding
from tests.monitor.alerts.receivers import WebReceiver
from vaultdb.config import WebhookSettings
from vaultdb.health.findings import Severity


def test_json_has_the_findings_as_a_node_shows_them(receiver: WebReceiver) -> None:
    webhook = WebhookReceiver(1, WebhookSettings(url=f"{receiver.url}/hook?a=b"))
    webhook.send(begun())
    webhook.send(ended())
    (method, path, first), (_, _, last) = receiver.requests
    assert (method, path) == ("POST", "/hook?a=b")
    assert first == {
        "event": "begun",
        "cluster": "production",
        "at_ms": NOW_MS,
        "headline": "production: node3 is <down> & out",
        "findings": [finding().to_json(NOW_MS) | {"lasted_ms": None}],
    }
    assert last["event"] == "ended"
    assert last["headline"] == "production: resolved: node3 is <down> & out"
    assert last["findings"][0]["sentence"] == "Resolved after 3m25s: node3 is <down> & out"
    assert last["findings"][0]["lasted_ms"] == 205_000


def test_slack_gets_text_without_its_control_characters(receiver: WebReceiver) -> None:
    WebhookReceiver(1, WebhookSettings(format="slack", url=receiver.url)).send(begun(finding(), finding(node="node4")))
    assert receiver.bodies == [
        {
            "text": "*production: node3 is &lt;down&gt; &amp; out (and 1 more)*\n"
            "warning: node3 is &lt;down&gt; &amp; out (for 5s): connection refused."
            " On vault3, run: sudo systemctl restart vaultdb\n"
            "warning: node4 is &lt;down&gt; &amp; out (for 5s): connection refused."
            " On vault3, run: sudo systemctl restart vaultdb"
        }
    ]


def test_pagerduty_gets_an_event_for_each_finding_and_its_end(receiver: WebReceiver, tmp_path: Path) -> None:
    """Planted bug: the deduplication key identifies the whole message, so it does not match when just one of the
    findings ends.
    """
    key = tmp_path / "key"
    key.touch(0o600)
    key.write_text("R0UT1NG\n")
    webhook = WebhookReceiver(1, WebhookSettings(format="pagerduty", url=receiver.url, key_file=str(key)))
    other = finding("disk_full", Severity.CRITICAL)
    webhook.send(begun(finding(), other))
    webhook.send(ended(other))
    down, full, resolved = receiver.bodies
    assert {event["routing_key"] for event in receiver.bodies} == {"R0UT1NG"}
    assert [event["event_action"] for event in receiver.bodies] == ["trigger", "trigger", "resolve"]
    assert full["dedup_key"] == resolved["dedup_key"] != down["dedup_key"]
    assert full["payload"]["severity"] == "critical"
    assert full["payload"]["source"] == "node3"
    assert full["payload"]["timestamp"] == "2026-12-31T06:53:20+00:00"
    assert full["payload"]["summary"].startswith("production: critical: node3 is <down> & out (for 5s)")


@pytest.mark.parametrize(
    ("status", "is_final", "reason"),
    [
        (307, True, "the alert receiver returned a redirect (HTTP status 307); configure the final URL instead"),
        (404, True, "the alert receiver returned HTTP status 404"),
        (429, False, "the alert receiver returned HTTP status 429"),
        (503, False, "the alert receiver returned HTTP status 503"),
    ],
)
def test_a_refusal_is_an_error(receiver: WebReceiver, status: int, is_final: bool, reason: str) -> None:
    """Redirects are not followed, because only the configuration may determine who receives alerts."""
    receiver.answers.append(status)
    with pytest.raises(DeliveryFailed) as caught:
        WebhookReceiver(1, WebhookSettings(url=receiver.url)).send(begun())
    assert (caught.value.is_final, str(caught.value)) == (is_final, reason)
    assert len(receiver.requests) == 1


@pytest.mark.parametrize(
    ("value", "wait_s"),
    [
        ("120", 120),
        ("Wed, 21 Oct 2015 07:29:30 GMT", 90),
        ("Wed Oct 21 07:29:30 2015", 90),
        ("Wed, 21 Oct 2015 07:00:00 GMT", 0),
        ("9" * 400, 3_600),
        ("-5", 0),
        ("soon", 0),
    ],
)
def test_retry_after_is_read(receiver: WebReceiver, value: str, wait_s: int) -> None:
    receiver.answers.append(429)
    receiver.headers = {"Retry-After": value, "Date": "Wed, 21 Oct 2015 07:28:00 GMT"}
    with pytest.raises(DeliveryFailed) as caught:
        WebhookReceiver(1, WebhookSettings(url=receiver.url)).send(begun())
    assert caught.value.retry_after_ms == 1000 * wait_s


def test_a_url_may_come_from_a_file(receiver: WebReceiver, tmp_path: Path) -> None:
    """The URL is a secret, so the file must be private and errors must not quote it. A corrected file is used without a
    restart.
    """
    file = tmp_path / "hook"
    webhook = WebhookReceiver(1, WebhookSettings(format="slack", url_file=str(file)))

    def fault() -> str:
        with pytest.raises(DeliveryFailed) as caught:
            webhook.send(begun())
        assert not caught.value.is_final
        return str(caught.value)

    assert fault() == f"{file} cannot be read: No such file or directory"
    file.write_text("example.com/s3cret")
    file.chmod(0o644)
    assert "chmod 600" in fault()
    file.chmod(0o600)
    assert fault().startswith(f"the URL in {file} is invalid: it must be a URL like")
    assert "s3cret" not in fault()
    file.write_text(f"{receiver.url}/services/s3cret\n")
    webhook.send(begun())
    assert receiver.requests[0][1] == "/services/s3cret"
