from __future__ import annotations

import os
from collections.abc import Callable, Iterator

import pytest

from tests.monitor.alerts.receivers import MailServer, WebReceiver


@pytest.fixture(autouse=True)
def _no_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


@pytest.fixture
def receiver() -> Iterator[WebReceiver]:
    receiver = WebReceiver()
    yield receiver
    receiver.stop()


@pytest.fixture
def mail_server() -> Iterator[Callable[..., MailServer]]:
    """Yield a function that starts a MailServer with the given arguments. The servers are stopped after the test."""
    servers: list[MailServer] = []

    def start(certificate: tuple[str, str] | None = None, **replies: str) -> MailServer:
        servers.append(MailServer(certificate, **replies))
        return servers[-1]

    yield start
    for server in servers:
        server.stop()
