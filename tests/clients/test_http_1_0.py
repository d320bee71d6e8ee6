"""Streamed responses for HTTP/1.0 clients. That version has no chunked encoding, so a stream ends when the connection
closes.
"""

from __future__ import annotations

import io
import json
import socket
import tarfile

import pytest

from bench.harness.cluster import LocalCluster
from tests.processes import PATIENCE_S

pytestmark = pytest.mark.system


def send_request(node: LocalCluster, request: str, until: bytes | None = None) -> tuple[str, bytes]:
    """Send a request, and return the headers and body of the response. Stop reading early once `until` has arrived."""
    with socket.create_connection(("127.0.0.1", node.base_port), timeout=PATIENCE_S) as client:
        client.sendall(f"{request}\r\n\r\n".encode())
        received = b""
        while chunk := client.recv(65_536):
            received += chunk
            if until is not None and until in received:
                break
    head, _, body = received.partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200 ")
    assert b"\r\nconnection: close" in head
    assert b"transfer-encoding" not in head
    return head.decode(), body


def test_streams_are_sent_without_chunking(node: LocalCluster) -> None:
    revision = node.request(0, "PUT", "/key/old/a", b"v").json["revision"]
    _, scan = send_request(node, "GET /keys?prefix=old/ HTTP/1.0\r\nAccept: application/x-ndjson")
    assert [json.loads(line) for line in scan.splitlines()] == [
        {"revision": revision},
        {"key": "old/a", "value": "v", "revision": revision},
        {"count": 1, "more": False, "cursor": None},
    ]
    _, watch = send_request(node, f"GET /watch?prefix=old/&from_revision={revision} HTTP/1.0", until=b'"old/a"')
    assert watch.startswith(f"id: {revision - 1}\nevent: progress\ndata: ".encode())
    assert f"\n\nid: {revision}\nevent: change\ndata: ".encode() in watch
    head, backup = send_request(node, "POST /cluster/backup HTTP/1.0")
    assert f"\r\ncontent-length: {len(backup)}\r\n" in head
    with tarfile.open(fileobj=io.BytesIO(backup)) as archive:
        assert "manifest.json" in archive.getnames()
