"""Runs a real node with all the Flask extensions that the manual lists. `make test-release` installs them."""

from __future__ import annotations

import gzip
import os
import shutil
import sys
from pathlib import Path

import pytest

from tests.api.http.test_extensions import LIMITER_EXAMPLE, SITE, cluster_with

PACKAGES = list(Path(sys.prefix).glob("extensions/lib/*/site-packages"))

pytestmark = [
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.skipif(not PACKAGES, reason="`make test-release` installs the extensions"),
]


@pytest.mark.usefixtures("cold_start")
def test_well_known_extensions_work_together(tmp_path, monkeypatch) -> None:
    (tmp_path / "manual.py").write_text(LIMITER_EXAMPLE)
    shutil.copy(Path(__file__).with_name("flask_libraries.py"), tmp_path / "desk.py")
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}{os.pathsep}{PACKAGES[0]}", prepend=os.pathsep)
    with cluster_with('extensions = ["desk:init_app", "manual:init_app"]') as cluster:

        def ask(path, headers=(), method="GET", body=None):
            return cluster.request(0, method, path, body, {"X-Forwarded-Proto": "https", **dict(headers)})

        # Compress and CORS
        cluster.put(0, "book", "x" * 2_000)
        reply = ask("/key/book", {"Accept-Encoding": "gzip", "Origin": SITE})
        assert b"x" * 2_000 in gzip.decompress(reply.body)
        assert reply.headers["access-control-allow-origin"] in (SITE, "*")
        condition = {"If-Match": reply.headers["etag"], "Accept-Encoding": "gzip"}
        assert [ask("/key/book", condition, method).status for method in ("GET", "PUT", "PUT")] == [200, 200, 412]
        # Limiter, Talisman and CSRF protection
        assert [ask("/limited").status for _ in range(51)] == [200] * 50 + [429]
        assert {cluster.request(0, "GET", "/health/live").status for _ in range(51)} == {200}
        assert (cluster.request(0, "GET", "/cached").status, ask("/form", method="POST").status) == (302, 400)
        cluster.launch("put", "a", "1")
        # Login, Caching and SQLAlchemy
        assert ask("/me", {"Cookie": ask("/login").headers["set-cookie"].partition(";")[0]}).json == ["ada"]
        assert ask("/me").status == 401
        assert ask("/cached").json == ask("/cached").json == [0]
        assert ask("/order/0").status == 500
        orders, database = ask("/order/1").json
        assert (orders, Path(database).parent.name) == (1, "node0.instance")
        # Sentry and OpenTelemetry, whose middleware also wraps the built-in streams
        assert ask("/fail/plain").status == ask("/fail/async").status == 500
        assert ask("/reported").json == {
            "sentry": ["no quantity", "plain", "async"],
            "spans": ["GET /order/<int:quantity>", "GET /fail/plain", "GET /fail/async"],
        }
        assert b'"book"' in ask("/keys", {"Accept": "application/x-ndjson"}).body
        cluster.launch("backup", str(tmp_path / "backup"))
