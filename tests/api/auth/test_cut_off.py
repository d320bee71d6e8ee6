"""After the cut-off, a token with the right "metrics" can monitor a node, but sees no keys and changes nothing."""

from __future__ import annotations

import json

import pytest

from tests.api.served_node import ServedNode, with_ports
from vaultdb.api.auth import authenticator
from vaultdb.errors import Unavailable
from vaultdb.runtime.clock import NS_PER_S, wall_ms

OUTAGE_NS = 61 * NS_PER_S


def test_it_sees_no_keys_and_changes_nothing_until_a_leader_returns() -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("ops", read=[""], write=[""], may=["metrics", "members", "backup", "tokens", "archive"])
        http, redis, load = ports.http("ops"), await ports.redis("ops"), ports.counters.load
        load.slow.add(load.clients.connect("1.2.3.4"), "redis", "GET", b"secret/slow", 200, 1)
        load.read_keys.countdown -= 1_000
        load.read_keys.sample([b"secret/hot"] * 1_000)
        ports.last_second()
        assert (await http.ask("PUT", "/key/a", "1"))[0] == 200

        ports.silent_ns += OUTAGE_NS
        status, report = await http.ask("GET", "/load")
        assert (status, report["hidden_keys"], len(report["slow"])) == (200, 1, 1)
        assert "secret" not in json.dumps(report)
        _, token = await http.ask("GET", "/auth/self")
        assert (token["read"], token["write"], token["may"]) == ([], [], ["metrics"])
        for request in (
            *(f"GET {path}?consistency=stale" for path in ("/key/a", "/keys", "/usage")),
            *("GET /retention", "GET /auth/tokens", "GET /cluster/log", "GET /digest"),
            *("PUT /key/a", "PUT /log-level", "POST /compact", "POST /cluster/backup?consistency=stale"),
        ):
            assert (await http.ask(*request.split()))[0] == 503, request
        for command in (("GET", "a"), ("SLOWLOG", "GET"), ("SLOWLOG", "RESET"), ("CLIENT", "LIST"), ("KEYS", "*")):
            assert "cannot know which tokens" in str(await redis.ask(command))

        ports.silent_ns -= OUTAGE_NS
        assert json.dumps(await http.ask("GET", "/load")).count("secret/") == 3

    with_ports(scenario)


def test_it_does_not_wait_for_a_leader_even_on_first_use(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("scraper", may=["metrics"])
        ports.silent_ns += OUTAGE_NS
        monkeypatch.setattr(ports, "probe", lambda: pytest.fail("the request waits for a probe"))
        ports.levels.clear()
        for path in (b"/status", b"/metrics", b"/cluster/health", b"/disk"):
            assert await ports.enter(ports.secrets["scraper"], path) == "scraper"
        headers = {b"authorization": ports.authenticator.certificate_header("scraper")}
        assert (await ports.authenticator.refresh_and_authenticate(headers, "", b"/status")).name == "scraper"
        assert [level.name for level in ports.levels] == ["stale"]

    with_ports(scenario)


def test_it_must_be_valid_as_far_as_the_node_knows(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("revoked", may=["metrics"])
        await ports.create("expired", may=["metrics"], ttl_ms=3_600_000)
        await ports.create("other", may=["members"])
        await ports.enter(ports.secrets["revoked"])
        await ports.root.revoke_token("revoked")
        ports.silent_ns += OUTAGE_NS
        monkeypatch.setattr(authenticator, "wall_ms", lambda: wall_ms() + 3_600_000)
        for name in ("revoked", "expired", "other"):
            with pytest.raises(Unavailable, match="cannot know"):
                await ports.enter(ports.secrets[name], b"/status")

    with_ports(scenario)
