"""Webhooks and the heartbeat use the proxy that the environment names."""

from __future__ import annotations

from pathlib import Path

import pytest

from monitor.alerts.http_request import DeliveryFailed, send_request
from monitor.alerts.proxies import proxy_for
from tests.certificates import made_certificates
from tests.monitor.alerts.receivers import WebReceiver

LOGIN = "Basic YW5uOnBAc3M="
"""The Basic credentials for user `ann` with password `p@ss`."""


def test_http_is_forwarded(receiver: WebReceiver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", f"http://ann:p%40ss@127.0.0.1:{receiver.port}")
    target = WebReceiver()
    try:
        send_request(f"{target.url}/hook?a=b", {"a": 1})
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        send_request(f"{target.url}/direct")
    finally:
        target.stop()
    assert (receiver.requests, receiver.logins) == ([("POST", f"{target.url}/hook?a=b", {"a": 1})], [LOGIN])
    assert (target.requests, target.logins) == ([("GET", "/direct", None)], [None])


def test_https_is_tunnelled(receiver: WebReceiver, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The proxy does not see the secret path, and the service does not see the proxy's password."""
    monkeypatch.setenv("SSL_CERT_FILE", made_certificates(tmp_path)["ca_file"])
    monkeypatch.setenv("HTTPS_PROXY", f"ann:p%40ss@127.0.0.1:{receiver.port}")
    target = WebReceiver(certificate=(f"{tmp_path}/monitor.crt", f"{tmp_path}/monitor.key"))
    receiver.tunnel_port = target.port
    try:
        send_request(f"https://127.0.0.1:{target.port}/s3cret", {"a": 1})
        with pytest.raises(DeliveryFailed, match="certificate is not accepted"):
            send_request(f"https://127.0.0.9:{target.port}/s3cret")
    finally:
        target.stop()
    assert (receiver.requests[0], receiver.logins[0]) == (("CONNECT", f"127.0.0.1:{target.port}", None), LOGIN)
    assert (target.requests, target.logins) == ([("POST", "/s3cret", {"a": 1})], [None])


def test_a_refusal_names_the_proxy_without_its_password(receiver: WebReceiver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", f"http://ann:s3cret@127.0.0.1:{receiver.port}")
    receiver.answers.append(407)
    url = f"https://127.0.0.1:{receiver.port}/"
    with pytest.raises(DeliveryFailed, match=rf"407 .* \(through the proxy 127.0.0.1:{receiver.port}\)$"):
        send_request(url)
    for wrong in ("socks5://ann:s3cret@127.0.0.1:1", "http://ann:s3cret@127.0.0.1:port"):
        monkeypatch.setenv("https_proxy", wrong)
        with pytest.raises(DeliveryFailed, match=r"^the environment variable https_proxy must be a URL like [^@]*$"):
            send_request(url)


@pytest.mark.parametrize(
    ("no_proxy", "host", "is_direct"),
    [
        ("", "hooks.example.com", False),
        ("*", "hooks.example.com", True),
        ("a.test, Example.com", "hooks.example.com", True),
        (".example.com", "example.com", True),
        ("*.example.com", "hooks.example.com.", True),
        ("ample.com", "example.com", False),
        ("example.com:443", "example.com", True),
        ("example.com:8443", "example.com", False),
        ("192.0.2.0/24", "192.0.2.7", True),
        ("192.0.2.0/24", "198.51.100.7", False),
        ("[2001:db8::1]", "2001:db8::1", True),
        ("", "localhost", True),
    ],
)
def test_no_proxy(no_proxy: str, host: str, is_direct: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", "http://proxy.example.com:3128")
    monkeypatch.setenv("no_proxy", no_proxy)
    assert proxy_for("https", host, 443) == (None if is_direct else ("proxy.example.com", 3128, {}))
    assert proxy_for("http", host, 80) is None
