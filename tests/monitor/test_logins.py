"""Tests of login sessions, for a cluster that requires tokens."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from itertools import count

import pytest

from monitor import limits, logins
from monitor.app import create_app
from monitor.collector import Collector
from monitor.logins import LoginSessions
from monitor.server import _check_token
from monitor.state_api import StateFeed
from tests.monitor.exchange import Exchange
from tests.monitor.fakes import configuration
from vaultdb.config import SecuritySettings
from vaultdb.net import tokens
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns


class LoginApp:
    """The application, with a fake for the nodes' token check."""

    def __init__(self, *, has_tls: bool = False) -> None:
        self.valid: dict[str, bool | None] = {"vault_good": True}
        self.feed = StateFeed(Collector(configuration([1001])))
        self.app = create_app(self.feed, LoginSessions(self.is_valid, has_tls=has_tls))

    async def is_valid(self, token: str) -> bool | None:
        return self.valid.get(token, False)

    async def request(self, method: str, path: str, body: object = None, **headers: str) -> tuple[int, dict[str, str]]:
        content = b"" if body is None else json.dumps(body).encode()
        return (await Exchange(self.app, method, path, content, **headers).answer())[:2]

    async def log_in(self, token: str) -> tuple[int, str]:
        status, headers = await self.request("POST", "/api/login", {"token": token}, content_type="application/json")
        return status, headers.get("set-cookie", "")


def test_the_data_of_the_monitor_page_requires_a_login() -> None:
    """Promise: anyone can load the page, but its data requires a login. Logging out ends the session."""

    async def scenario() -> None:
        page = LoginApp()
        assert (await page.request("GET", "/"))[0] == 200
        assert (await page.request("GET", "/api/state"))[0] == 401
        assert (await page.request("GET", "/api/stream"))[0] == 401
        assert (await page.log_in("vault_bad"))[0] == 403
        status, cookie = await page.log_in("vault_good")
        assert status == 204
        name, *terms = cookie.split("; ")
        assert sorted(terms) == ["HttpOnly", "SameSite=Strict"]
        assert "vault_good" not in cookie
        assert (await page.request("GET", "/api/state", cookie=f"other=1; {name}"))[0] == 200
        stream = Exchange(page.app, "GET", "/api/stream", cookie=name)
        await stream.head()
        await stream.event()
        json_type = "application/json"
        assert (await page.request("POST", "/api/logout", {}, cookie=name, content_type=json_type))[0] == 204
        assert (await page.request("GET", "/api/state", cookie=name))[0] == 401
        page.feed.publish()
        assert await stream.body() == b""

    asyncio.run(scenario())


def test_a_token_is_revalidated_periodically(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: a revoked token soon loses access, but unreachable nodes do not end a session."""

    async def scenario() -> None:
        page = LoginApp(has_tls=True)
        _, cookie = await page.log_in("vault_good")
        assert "Secure" in cookie.split("; ")
        name = cookie.split("; ")[0]
        later_ns = count(monotonic_ns(), 2 * limits.LOGIN_TRUSTED_MS * NS_PER_MS)
        monkeypatch.setattr(logins, "monotonic_ns", lambda: next(later_ns))
        for verdict, expected in ((None, 200), (False, 401), (True, 401)):
            page.valid["vault_good"] = verdict
            assert (await page.request("GET", "/api/state", cookie=name))[0] == expected

    asyncio.run(scenario())


def test_the_first_token_opens_the_page_while_no_node_answers(silent_port: int) -> None:
    """Promise: the root token can log in during an outage, when the page is needed most. Planted bug: a lack of
    response from the nodes is treated as a rejection.
    """
    settings = SecuritySettings(tokens=True, root_token_sha256=tokens.digest_of("vault_root"))
    down = Collector(replace(configuration([silent_port]), security=settings))
    assert asyncio.run(_check_token(down, "vault_root")) is True
    assert asyncio.run(_check_token(down, "vault_good")) is None

    async def scenario() -> None:
        page = LoginApp()
        page.valid["vault_good"] = None
        assert (await page.log_in("vault_good"))[0] == 503

    asyncio.run(scenario())


def test_no_other_site_can_log_in_and_logins_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        page = LoginApp()
        assert (await page.request("POST", "/api/login", {"token": "vault_good"}, content_type="text/plain"))[0] == 400
        assert (await page.request("GET", "/api/login"))[0] == 405
        monkeypatch.setattr(limits, "LOGINS_MAX", 1)
        _, first = await page.log_in("vault_good")
        await page.log_in("vault_good")
        assert (await page.request("GET", "/api/state", cookie=first.split("; ")[0]))[0] == 401

    asyncio.run(scenario())
