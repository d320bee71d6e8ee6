"""A node without tokens refuses web pages that may have reached it through DNS rebinding."""

from __future__ import annotations

from contextlib import closing

import pytest

from tests.api.server import ApiServer

BROWSER = {"User-Agent": "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"}
CASES = [
    ("other.test:1", {}, 200),
    ("other.test:1", {"User-Agent": "Mozilla/5.0 (Windows NT 10.0; en-US) WindowsPowerShell/5.1"}, 200),
    ("other.test:1", {"User-Agent": "node", "Sec-Fetch-Mode": "cors"}, 200),
    ("proxy.test", BROWSER | {"Origin": "https://proxy.test"}, 200),
    ("proxy.test", BROWSER | {"Sec-Fetch-Site": "same-origin"}, 200),
    *((host, BROWSER | {"Origin": f"http://{host}"}, 200) for host in ("LocalHost:1", "[::1]", "desk.test:1")),
    ("other.test:1", BROWSER, 403),
    ("other.test:1", BROWSER | {"X-Forwarded-For": "127.0.0.1", "X-Forwarded-Proto": "https"}, 403),
    ("other.test:1", {"Origin": "http://other.test:1"}, 403),
    ("127.0.0.1.other.test", BROWSER, 403),
]


@pytest.mark.parametrize("fast_path", ["true", "false"])
def test_only_browsers_need_a_trusted_host(fast_path) -> None:
    with closing(ApiServer(fast_path=fast_path, allowed_hosts='["Desk.test"]')) as server:
        server.wait_until_up()
        for host, headers, status in CASES * 2:  # The second round meets the request cache.
            for method, path in (("PUT", "/key/a"), ("GET", "/key/a"), ("GET", "/health/live")):
                reply = server.request(method, path, {"Host": host, **headers})
                assert (reply.status, b"api.allowed_hosts" in reply.body) == (status, status == 403), (host, headers)
