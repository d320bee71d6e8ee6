"""The HTTP requests of import and export: writing groups of keys, streaming a range, and checking single keys."""

from __future__ import annotations

import base64
import http.client
import json
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

from vaultdb import limits
from vaultdb.client._core.requests import key_of
from vaultdb.client._core.retry_log import RetryLog
from vaultdb.client.node_http import Headers, NodeHttpClient, Response
from vaultdb.errors import BadRequest, Busy, Rejected, Unavailable, Unknown, VaultError
from vaultdb.files.records import ExportedPart, ImportRecord
from vaultdb.kv.parts import TYPE_FIELD
from vaultdb.net.tls import Trust
from vaultdb.runtime import clock

T = TypeVar("T")

_PAUSE_MS = 200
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
        token: str = "",
    ) -> None:
        """`timeout_s` applies to one response, and `retry_timeout_s` to all retries of a call. `trust` is None if the
        nodes do not use TLS.
        """
        self._nodes = deque(
            NodeHttpClient(host, port, timeout_s=timeout_s, trust=trust, token=token) for host, port in addresses
        )
        """A client for each node. The first one is in use."""
        self._retry_timeout_s = retry_timeout_s
        self._retry_log = RetryLog()

    def close(self) -> None:
        self._nodes[0].close()

    def put(self, group: Sequence[ImportRecord], name: str) -> int:
        """Write the records atomically under the idempotency key `name`, and return the revision.

        Raises the cluster's Rejected, or Unavailable or Unknown once the retries have timed out.
        """
        path, body = _request_of(group)
        headers = [("Idempotency-Key", name), ("Content-Type", "application/json")]
        return int(
            self._with_retries(lambda: self._request("POST", path, body, headers), Rejected, Unknown)["revision"]
        )

    def _with_retries(self, call: Callable[[], T], *retried: type[VaultError]) -> T:
        """Repeat a call after temporary errors of the types `retried`. The time that a rate limit needs to recover
        from earlier requests does not count towards the timeout.
        """
        started_ns = clock.monotonic_ns()
        deadline_ns = clock.deadline_after_ms(self._retry_timeout_s * 1000)
        was_unknown = False
        while True:
            try:
                return call()
            except retried as error:
                if error.retry_after_s is None:
                    raise
                if isinstance(error, Busy) and error.retry_after_s > 1:  # With a limit of 0, it is always 1.
                    deadline_ns = clock.deadline_after_ms((error.retry_after_s + self._retry_timeout_s) * 1000)
                was_unknown |= isinstance(error, Unknown)
                if clock.ms_until(deadline_ns) <= 0:
                    raise Unknown(str(error)) if was_unknown else error from error
                self._retry_log.report(error, started_ns, clock.monotonic_ns(), deadline_ns)
            self._next_node()
            clock.sleep_ms(_PAUSE_MS)

    def count(self, prefix: str) -> int | None:
        """Return the number of keys with this prefix, or None on an error. Counting many millions can time out, and
        would on any node, so it is not retried.
        """
        try:
            return int(self._request("GET", f"/keys?prefix={quote(prefix, safe='')}&count=true")["count"])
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
        path = f"/keys?{urlencode({'prefix': prefix, **at})}"
        return self._with_retries(lambda: self._start_scan(path), Busy)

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

    def _start_scan(self, path: str) -> tuple[int, Iterator[tuple[str, bytes]]]:
        failure: VaultError | None = None
        for _ in range(len(self._nodes)):
            node = self._nodes[0]
            try:
                lines = self._lines(node, path)
                return int(next(lines)["revision"]), self._rows(node.address, lines)
            except Unavailable as error:
                failure = error
                self._next_node()
        raise Unavailable(f"could not read the keys from any node: {failure}")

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

    def _request(self, method: str, path: str, body: bytes = b"", headers: Headers = ()) -> dict[str, Any]:
        node = self._nodes[0]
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
        return self._with_retries(lambda: self._get_once(path, headers), Busy)

    def _get_once(self, path: str, headers: Headers) -> Response:
        for untried in reversed(range(len(self._nodes))):
            try:
                response = self._nodes[0].request("GET", path, b"", headers)
                if response.status == 200 or (response.status == 404 and _REVISION in response.headers):
                    break
                raise response.error()
            except (Unavailable, Unknown):
                if not untried:
                    raise
                self._next_node()
        return response

    def _next_node(self) -> None:
        self.close()
        self._nodes.rotate(-1)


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
