"""The client behind a proxy that normalizes request paths and rejects large bodies."""

from __future__ import annotations

import http.client
import posixpath
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import quote, unquote

import pytest

from vaultdb import Client
from vaultdb.client import Bounded, Key
from vaultdb.errors import PreconditionFailed, TooLarge, Untrusted

pytestmark = pytest.mark.system
KEYS = ["h/a", "h//a", "/config/a", "config/a", "config/", "config", "a/../config", "ü b", "ü%20b", "a/increment"]
BODY_MAX = 1_000_000


class Proxy(BaseHTTPRequestHandler):
    """A proxy that behaves like nginx with `proxy_pass http://vault/;`."""

    protocol_version = "HTTP/1.1"
    node: str

    def pass_on(self) -> None:
        path, mark, query = self.path.partition("?")
        path = quote(posixpath.normpath(unquote(path))) + "/" * path.endswith("/")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if len(body) > BODY_MAX:
            self.answer(413, b"<html><h1>413 Request Entity Too Large</h1></html>")
            return
        node = http.client.HTTPConnection(self.node)
        node.request(self.command, path + mark + query, body, dict(self.headers))
        answer = node.getresponse()
        kept = [(name, value) for name, value in answer.getheaders() if name.lower() in ("etag", "vaultdb-revision")]
        self.answer(answer.status, answer.read(), *kept)
        node.close()

    def answer(self, status: int, body: bytes, *headers: tuple[str, str]) -> None:
        self.send_response(status)
        for name, value in (*headers, ("Content-Length", str(len(body)))):
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = pass_on

    def log_message(self, *_: Any) -> None:
        """Suppress the request log."""


@pytest.fixture
def proxy(address: str) -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), type("ProxyOfNode", (Proxy,), {"node": address})) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def test_every_key_is_kept_as_it_is(proxy: str, address: str) -> None:
    """Catches: put("h//a") replaced the value of h/a."""
    client, direct = Client(proxy), Client(address)
    revisions = {key: client.put(key, key.encode(), if_revision=0) for key in KEYS}
    values = {key: key.encode() for key in KEYS}
    assert {entry.key: entry.value for entry in direct.scan()} == values
    for read in ("linearizable", "session", "stale", Bounded(10_000)):
        assert {key: client.get(key, read=read) for key in KEYS} == values
    assert {key: client.entry(key).revision for key in KEYS} == revisions
    assert client.get_many([*KEYS, "h///a"]) == values
    assert (client.get("h///a"), client.get("h///a", read="stale"), client.entry("/h").revision) == (None, None, 0)
    with pytest.raises(PreconditionFailed) as changed:
        client.put("h//a", b"", if_revision=1)
    assert changed.value.key_revision == revisions["h//a"]
    assert client.delete("h//a")
    assert not client.delete("h//a")
    assert client.increment("h//a", 5) == 5
    assert direct.get("h/a") == b"h/a"


def test_a_request_too_large_for_a_proxy_is_refused_immediately(proxy: str) -> None:
    """Catches: the client retried until its timeout, and then reported an unknown outcome."""
    with pytest.raises(TooLarge, match="HTTP status 413, '413 Request Entity Too Large'"):
        Client(proxy, timeout_s=1_000_000).put_many({"a": b"x" * 600_000, "b": b"x" * 600_000})


def test_the_port_of_the_monitor_has_no_keys(node: Any, address: str) -> None:
    """Every read fails immediately, and so does a watch. Catches: None was returned for a key that exists."""
    Client(address).put("price", b"100.50")
    wrong = Client(f"127.0.0.1:{node.monitor_port}", timeout_s=1_000_000)
    for call in (
        lambda: wrong.get("price"),
        lambda: wrong.get("price", read="stale"),
        lambda: wrong.entry("price"),
        lambda: wrong.get_many(["price", "a"]),
        lambda: wrong.txn(then=Key("price").get()),
        lambda: wrong.watch("price"),
        lambda: [*wrong.scan("price")],
    ):
        with pytest.raises(
            Untrusted, match=f"127.0.0.1:{node.monitor_port} is not the HTTP port of a VaultDB node.*the monitor"
        ):
            call()
