"""The HTTP requests of import and export: writing groups of keys, streaming a range, and checking single keys."""

from __future__ import annotations

import base64
import http.client
import json
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Any
from urllib.parse import quote, urlencode

from vaultdb import limits
from vaultdb.client._core.requests import key_of
from vaultdb.client._failover import Address, Failover, best_error
from vaultdb.client.node_http import Headers, NodeHttpClient, Response
from vaultdb.errors import BadRequest, Unavailable, Unknown, VaultError
from vaultdb.files.records import ExportedPart, ImportRecord
from vaultdb.kv.encoding.parts import TYPE_FIELD
from vaultdb.net.tls import Trust
from vaultdb.net.tokens import Token

_REVISION = "vaultdb-revision"
_HISTORY_LISTS = ("purges", "changes")
_ROW_BYTES_MAX = limits.HTTP_BODY_BYTES_MAX


class TransferStore:
    """Sends requests to one node over a persistent connection, and fails over to the next node."""

    def __init__(
        self,
        addresses: Sequence[tuple[str, int]],
        *,
        timeout_s: float,
        retry_timeout_s: float,
        trust: Trust | None = None,
        token: Token = "",
    ) -> None:
        """`timeout_s` applies to one response, and `retry_timeout_s` to all retries of a call. `trust` is None if the
        nodes do not use TLS.
        """
        self._nodes = {one: NodeHttpClient(*one, timeout_s=timeout_s, trust=trust, token=token) for one in addresses}
        self._failover = Failover(addresses, retry_timeout_s)

    def close(self) -> None:
        for node in self._nodes.values():
            node.close()

    def put(self, group: Sequence[ImportRecord], name: str) -> int:
        """Write the records atomically under the idempotency key `name`, and return the revision.

        Raises the cluster's Rejected, or Unavailable or Unknown once the retries have timed out.
        """
        path, body = _request_of(group)
        headers = [("Idempotency-Key", name), ("Content-Type", "application/json")]
        send = partial(self._request, "POST", path, body, headers)
        failures: list[VaultError] = []

        def may_retry(error: VaultError) -> bool:
            failures.append(error)
            if not _is_temporary(error) and any(isinstance(one, Unknown) for one in failures):
                raise _write_error(failures) from error
            return _is_temporary(error)

        return int(self._failover.call(send, may_retry, waits_for=VaultError, give_up=_write_error)["revision"])

    def count(self, prefix: str) -> int | None:
        """Return the number of keys with this prefix, or None on an error. Counting many millions can time out, and
        would on any node, so it is not retried.
        """
        send = partial(self._request, "GET", f"/keys?prefix={quote(prefix, safe='')}&count=true", b"", ())
        try:
            return int(self._failover.call(send, lambda _: False)["count"])
        except VaultError:
            return None

    def revision(self, prefix: str) -> int:
        """Return the current revision. This needs only the right to read `prefix`."""
        return int(self._get(f"/keys?{urlencode({'prefix': prefix})}&limit=1&keys_only=true").headers[_REVISION])

    def is_bound(self, key: str) -> bool:
        """Return whether the key exists, and has a ttl or a lease."""
        headers = self._get(f"/key/{quote(key_of(key), safe='')}", [("Accept", "application/octet-stream")]).headers
        return "vaultdb-expires-at" in headers or "vaultdb-lease" in headers

    def last_purge(self, key: str) -> tuple[int, int]:
        """Return the revisions of the key's last purge and of its last change, each 0 if there is none."""
        document = self._get(f"/history?{urlencode({'key': key_of(key)})}&limit=1").document() or {}
        purged, changed = (next((one["revision"] for one in document.get(name, ())), 0) for name in _HISTORY_LISTS)
        return purged, changed

    def scan(
        self, prefix: str, at: Mapping[str, str | int] = MappingProxyType({})
    ) -> tuple[int, Iterator[tuple[str, bytes]]]:
        """Return a revision, and an iterator over the keys and values with this prefix at that revision, in key order.

        `at` is the query parameter that selects an earlier revision or time. The iterator raises Unavailable if the
        stream ends early.
        """

        def start(address: Address) -> tuple[int, Iterator[tuple[str, bytes]]]:
            node = self._nodes[address]
            lines = self._lines(node, f"/keys?{urlencode({'prefix': prefix, **at})}")
            return int(next(lines)["revision"]), self._rows(node.address, lines)

        return self._failover.call(start, lambda error: _is_temporary(error) and not isinstance(error, Unknown))

    def scan_with_parts(
        self, prefix: str, at: Mapping[str, str | int] = MappingProxyType({}), *, ttls: bool
    ) -> tuple[int, Iterator[tuple[str, bytes]]]:
        """Like `scan`, but collections, marked strings, and with `ttls` all keys that expire, have ExportedParts
        instead of a value. At an earlier revision, only marked strings have.
        """
        try:
            return self.scan(prefix, {**at, "elements": "true", "ttls": str(ttls).lower()})
        except BadRequest:
            if ttls:
                raise
            return self.scan(prefix, at)  # A node of an earlier release refuses the parameter, and has no such parts.

    @staticmethod
    def _lines(node: NodeHttpClient, path: str) -> Iterator[dict[str, Any]]:
        try:
            with node.stream("GET", path, [("Accept", "application/x-ndjson")]) as stream:
                while line := stream.readline(_ROW_BYTES_MAX):
                    yield json.loads(line)
        except (Unknown, OSError, http.client.HTTPException, ValueError) as error:
            if isinstance(error, Unknown) and error.is_answer:
                raise
            raise Unavailable(f"could not read all the requested keys from {node.address}: {error}") from error
        raise Unavailable(f"{node.address} closed the connection before sending all the requested keys")

    @staticmethod
    def _rows(address: str, lines: Iterator[dict[str, Any]]) -> Iterator[tuple[str, bytes]]:
        key_with_parts = None
        for row in lines:
            if "key" in row or "key_base64" in row:
                key = row.get("key") or base64.b64decode(row["key_base64"]).decode(errors="surrogateescape")
                if TYPE_FIELD in row:
                    key_with_parts = key
                    fields = {name: one for name, one in row.items() if name not in ("key", "key_base64")}
                    yield key, ExportedPart.of(fields)
                elif key != key_with_parts:
                    value = row.get("value")
                    yield key, base64.b64decode(row["value_base64"]) if value is None else value.encode()
            elif "count" in row:
                return
            else:
                raise Unavailable(
                    f"{address} failed before sending all the requested keys (error code: {row.get('error', 'none')})"
                )

    def _request(self, method: str, path: str, body: bytes, headers: Headers, address: Address) -> dict[str, Any]:
        node = self._nodes[address]
        response = node.request(method, path, body, headers)
        document = response.document()
        if document is None:
            raise Unknown(
                f"{node.address} sent an unexpected response (HTTP {response.status}): the body is not a JSON object"
            )
        if response.status != 200:
            raise response.error()
        return document

    def _get(self, path: str, headers: Headers = ()) -> Response:
        """Return the response of the first node that answers. Raises its error, unless that is a missing key."""

        def send(address: Address) -> Response:
            response = self._nodes[address].request("GET", path, b"", headers)
            if response.status == 200 or (response.status == 404 and _REVISION in response.headers):
                return response
            raise response.error()

        return self._failover.call(send, _is_temporary)


def _is_temporary(error: VaultError) -> bool:
    return error.retry_after_s is not None


def _write_error(failures: Sequence[VaultError]) -> VaultError:
    """The outcome of a write is unknown if that of any attempt is."""
    error = best_error(failures)
    return Unknown(str(error)) if any(isinstance(one, Unknown) for one in failures) else error


def _request_of(group: Sequence[ImportRecord]) -> tuple[str, bytes]:
    """Return the path and body that write the group. `POST /key` accepts only text, so binary values need a
    transaction.
    """
    try:
        texts = {one.key: one.value.decode() for one in group}
        return "/key", json.dumps(texts, ensure_ascii=False).encode()
    except UnicodeDecodeError:
        puts = [{"put": one.key, "value_base64": base64.b64encode(one.value).decode()} for one in group]
        return "/txn", json.dumps({"then": puts}).encode()
