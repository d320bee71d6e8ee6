"""Tests of object stores against a scripted server, and of the settings and locations of stores.

Every store gets explicit credentials and a loopback endpoint, so that obstore never asks a metadata service.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import sys
import threading
from collections.abc import Iterator
from email.message import Message
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from vaultdb.errors import ConfigInvalid, Unavailable
from vaultdb.maintenance.archive import object_store, store_settings
from vaultdb.maintenance.archive.store import open_store
from vaultdb.runtime import clock, locations

pytestmark = pytest.mark.sources

DISCONNECT, TRUNCATE = 0, 1


class Bucket(HTTPServer):
    """Answers with each of `replies` in turn, and then repeats the last."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.replies = [(200, b"")]
        self.requests: list[Message] = []


class Handler(BaseHTTPRequestHandler):
    server: Bucket

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"] or 0))
        self.server.requests.append(self.headers)
        status, body = self.server.replies.pop(0) if self.server.replies[1:] else self.server.replies[0]
        if status != DISCONNECT:
            self.send_response_only(200 if status == TRUNCATE else status)
            self.send_header("Content-Length", str(len(body) + (status == TRUNCATE)))
            self.send_header("ETag", '"1"')
            self.end_headers()
            self.wfile.write(body)

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_PUT(self) -> None:
        self.do_GET()


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[Bucket]:
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"):
        monkeypatch.setenv(name, "secret")
    monkeypatch.setattr(object_store, "_QUICK_RETRIES", {"max_retries": 0})
    monkeypatch.setattr(clock, "sleep_ms", lambda _: None)
    with Bucket() as server:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize("status", [503, 500, 429, DISCONNECT, TRUNCATE])
def test_a_transient_failure_is_retried(bucket: Bucket, status: int) -> None:
    store = open_store("s3://bucket")
    store.read("a")
    bucket.replies = [(status, b"")] * 10 + [(200, b"1")]
    assert store.read("a") == b"1"
    bucket.replies = [(status, b"")] * 10 + [(200, b"")]
    assert store.create("a", b"1")


@pytest.mark.parametrize(
    ("status", "body", "patience_ms", "expected"),
    [
        (400, b"<Error><Code>ExpiredToken</Code>\n<Message>Old.</Message><Token-0>secret</Token-0></Error>", 60_000,
         "400 Bad Request: ExpiredToken: Old."),
        (403, b"<Error><Code>AccessDenied</Code><Key>secret</Key></Error>", 60_000, "403 Forbidden: AccessDenied"),
        (502, b"<html>\n<h1>Oops</h1></html>", 0, "502 Bad Gateway"),
    ],
)  # fmt: skip
def test_an_error_is_one_line_without_markup_or_secrets(
    bucket: Bucket, status: int, body: bytes, patience_ms: int, expected: str
) -> None:
    bucket.replies = [(status, body)]
    with pytest.raises(Unavailable) as refused:
        open_store("s3://bucket", patience_ms).read("a")
    assert str(refused.value) == f"s3://bucket: cannot read a: the server answered {expected}"
    assert len(bucket.requests) == 1


def test_a_connection_error_names_the_server_and_the_cause(bucket: Bucket) -> None:
    bucket.shutdown()
    bucket.server_close()
    with pytest.raises(Unavailable, match=rf"to http://127.0.0.1:{bucket.server_port} failed: Connection refused$"):
        open_store("s3://bucket", 0).folders("a")


def test_a_conflict_with_an_unfinished_upload_is_retried_and_reported_as_such(bucket: Bucket) -> None:
    conflict = [(409, b"<Error><Code>ConditionalRequestConflict</Code></Error>"), (404, b"")]
    bucket.replies = [*conflict, *conflict, (200, b"")]
    assert open_store("s3://bucket").create("a", b"1")
    bucket.replies = conflict
    with pytest.raises(Unavailable, match="409 Conflict: ConditionalRequestConflict"):
        open_store("s3://bucket", 0).create("a", b"1")


def test_the_advice_names_the_missing_package_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "obstore", None)
    with pytest.raises(ConfigInvalid, match="-m pip install obstore`"):
        open_store("s3://bucket")


@pytest.mark.skipif(os.geteuid() != 0, reason="NOT TESTED: it needs root")
def test_what_root_archives_belongs_to_the_owner_of_the_archive(tmp_path: Path) -> None:
    os.chown(tmp_path, 4711, 4711)
    open_store(str(tmp_path)).create("a/b/c", b"1")
    assert {path.stat().st_uid for path in tmp_path.rglob("*")} == {4711}


def test_an_upload_has_a_checksum(bucket: Bucket) -> None:
    open_store("s3://bucket").create("a", b"1")
    assert base64.b64decode(bucket.requests[0]["x-amz-checksum-sha256"]) == hashlib.sha256(b"1").digest()


def test_a_listing_is_sorted_across_pages(bucket: Bucket) -> None:
    def page(names: str, more: str = "") -> tuple[int, bytes]:
        row = "<Contents><Key>f/{}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        return 200, f"<ListBucketResult>{''.join(map(row.format, names))}{more}</ListBucketResult>".encode()

    store = open_store("s3://bucket")
    bucket.replies = [page("eac", "<NextContinuationToken>t</NextContinuationToken>"), page("db"), page("a"), page("")]
    assert list(store.names("f", "f/a")) == ["f/b", "f/c", "f/d", "f/e"]
    assert [store.is_empty("f"), store.is_empty("f")] == [False, True]


@pytest.mark.usefixtures("bucket")
def test_a_variable_without_effect_is_reported(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("AWS_PROFILE", "desk")
    open_store("s3://bucket")
    assert "AWS_PROFILE is not supported, and has no effect" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("scheme", "name", "value"),
    [
        ("s3", "AWS_PROFILE", "secret"),
        ("s3", "AWS_ENDPOINT_URL", "127.0.0.1:9000"),
        ("s3", "AWS_ENDPOINT_URL", "http://127.0.0.1:99999"),
        ("s3", "AWS_ENDPOINT_URL", ""),
        ("s3", "AWS_SESSION_TOKEN", "secret\n"),
        ("s3", "AWS_REGION", "us east"),
        ("s3", "AWS_CA_BUNDLE", "/nonexistent"),
        ("az", "AZURE_STORAGE_CONNECTION_STRING", "secret"),
    ],
)
def test_an_unusable_variable_is_refused_by_name(scheme: str, name: str, value: str) -> None:
    with pytest.raises(ConfigInvalid, match=name) as refused:
        store_settings.from_environment(f"{scheme}://bucket", {name: value})
    assert "secret" not in str(refused.value)


def test_a_location_is_expanded_or_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("DESK", "rates")
    monkeypatch.delenv("UNSET", raising=False)
    assert open_store("~/$DESK/a-${DESK}/c$d").location == f"{tmp_path}/rates/a-rates/c$d"
    for location in ("${UNSET}", "/srv/$UNSET", "~no-such-user/a", "$DESK"):
        with pytest.raises(ConfigInvalid):
            locations.expand(location)


@pytest.mark.parametrize(
    ("scheme", "header", "value"), [("gs", "x-goog-if-generation-match", "0"), ("az", "If-None-Match", "*")]
)
def test_an_upload_to_gcs_or_azure_is_conditional(
    monkeypatch: pytest.MonkeyPatch, scheme: str, header: str, value: str
) -> None:
    requests = []

    class AcceptingHandler(BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            requests.append((self.path, self.headers[header], self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200)
            self.send_header("ETag", '"1"')
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), AcceptingHandler) as server:
        endpoint = f"http://127.0.0.1:{server.server_port}"
        account = {"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": True}
        google = {"GOOGLE_BASE_URL": endpoint, "GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(account)}
        azure = {
            "AZURE_STORAGE_ENDPOINT": endpoint,
            "AZURE_STORAGE_ACCOUNT_NAME": "test",
            "AZURE_STORAGE_ACCOUNT_KEY": "dGVzdA==",
        }
        for name, setting in (google if scheme == "gs" else azure).items():
            monkeypatch.setenv(name, setting)
        threading.Thread(target=server.handle_request, daemon=True).start()
        assert open_store(f"{scheme}://bucket").create("a", b"1")
    assert requests == [("/bucket/a", value, b"1")]
