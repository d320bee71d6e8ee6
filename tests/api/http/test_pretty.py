"""The parameter `pretty`, which indents JSON responses."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.processes import PATIENCE_S
from vaultdb.client._core.sending.nodes import addresses_of
from vaultdb.client.node_http import NodeHttpClient
from vaultdb.testing import MemoryNode


@pytest.fixture(scope="module")
def http() -> Iterator[NodeHttpClient]:
    with MemoryNode() as node, closing(NodeHttpClient(*addresses_of(node.address)[0], timeout_s=PATIENCE_S)) as client:
        client.request("PUT", "/key/pretty", "Société".encode())
        yield client


@pytest.mark.parametrize(
    "path", ["/key/pretty?", "/key/missing?", "/keys?prefix=pretty&", "/history?key=pretty&", "/?"]
)
def test_a_document_is_indented(http: NodeHttpClient, path: str) -> None:
    plain = http.request("GET", path)
    indented = json.dumps(plain.document(), indent=2, ensure_ascii=False).encode() + b"\n"
    for parameter, body in ("pretty", indented), ("pretty=true", indented), ("pretty=false", plain.body):
        response = http.request("GET", path + parameter)
        assert (response.status, response.body) == (plain.status, body)


def test_the_response_to_a_write_is_indented(http: NodeHttpClient) -> None:
    assert http.request("POST", "/key?pretty", b'{"a": "1"}').body.startswith(b'{\n  "revision": ')


@pytest.mark.parametrize(
    ("path", "accept"),
    [
        ("/keys?pretty=yes", "*/*"),
        ("/keys?pretty&pretty", "*/*"),
        ("/watch?pretty", "*/*"),
        ("/keys?pretty", "application/x-ndjson"),
        ("/key/pretty?pretty", "application/octet-stream"),
    ],
)
def test_it_is_never_ignored(http: NodeHttpClient, path: str, accept: str) -> None:
    for _ in range(10):  # A refused stream must free its slot.
        response = http.request("GET", path, headers=[("Accept", accept)])
        assert response.status == 400
        assert "pretty" in str(response.error())
