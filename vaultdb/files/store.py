"""The cluster as import and export see it: groups of keys to write, and a range to read, over HTTP."""

from __future__ import annotations

import base64
import http.client
import json
from collections.abc import Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any
from urllib.parse import quote, urlencode

from vaultdb import limits
from vaultdb.client._core.retry_log import RetryLog
from vaultdb.client.admin import error_of
from vaultdb.errors import Rejected, Unavailable, Unknown, VaultError
from vaultdb.files.records import ImportRecord
from vaultdb.net import hosts, tls, tokens
from vaultdb.net.tls import Trust
from vaultdb.runtime import clock

_PAUSE_MS = 200
_ROW_BYTES_MAX = limits.HTTP_BODY_BYTES_MAX


class TransferStore:
    """Asks one node after the other, on a connection that it keeps, until `close`."""

    def __init__(
        self,
        addresses: Sequence[tuple[str, int]],
        *,
        timeout_s: float,
        patience_s: float,
        trust: Trust | None = None,
        token: str = "",
    ) -> None:
        """`timeout_s`: for one answer. `patience_s`: how long a write is tried again. `trust`: None where the nodes
        speak no TLS.
        """
        self._trust = trust
        self._login = tokens.headers(token)
        self._addresses = addresses
        self._timeout_s, self._patience_s = timeout_s, patience_s
        self._node_index = 0
        self._notices = RetryLog()
        self._connection: http.client.HTTPConnection | None = None

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def put(self, group: Sequence[ImportRecord], name: str) -> int:
        """Write all of them in one step, however often it is sent under this name; the revision.

        Raises the cluster's Rejected, and Unavailable or Unknown when the patience has ended.
        """
        path, body = _request_of(group)
        headers = {"Idempotency-Key": name, "Content-Type": "application/json"}
        begun_ns = clock.monotonic_ns()
        deadline_ns = clock.deadline_after_ms(self._patience_s * 1000)
        was_unknown = False
        while True:
            try:
                return int(self._request("POST", path, body, headers)["revision"])
            except (Rejected, Unknown) as error:
                if error.retry_after_s is None:
                    raise
                was_unknown |= isinstance(error, Unknown)
                if clock.ms_until(deadline_ns) <= 0:
                    raise Unknown(str(error)) if was_unknown else error from error
                self._notices.report(error, begun_ns, clock.monotonic_ns(), deadline_ns)
            self._next_node()
            clock.sleep_ms(_PAUSE_MS)

    def count(self, prefix: str) -> int | None:
        """None where the node does not say, for lack of time with many millions. Others would take as long, and are not
        asked.
        """
        try:
            return int(self._request("GET", f"/keys?prefix={quote(prefix, safe='')}&count=true")["count"])
        except VaultError:
            return None

    def scan(
        self, prefix: str, at: Mapping[str, str | int] = MappingProxyType({})
    ) -> tuple[int, Iterator[tuple[str, bytes]]]:
        """The revision of one moment, and every key with its value then, in order. `at` is the parameter that names an
        earlier moment. The iterator raises Unavailable when the range does not come whole.
        """
        path = f"/keys?{urlencode({'prefix': prefix, **at})}"
        self.close()  # the stream has a connection of its own, which ends with it
        failure: VaultError | None = None
        for _ in self._addresses:
            address = hosts.with_port(*self._addresses[self._node_index])
            try:
                lines = self._lines(address, path)
                return int(next(lines)["revision"]), self._rows(address, lines)
            except Unavailable as error:
                failure = error
                self._next_node()
        raise Unavailable(f"no node returned the range: {failure}")

    def _lines(self, address: str, path: str) -> Iterator[dict[str, Any]]:
        connection = self._connect()
        try:
            connection.request("GET", path, headers={"Accept": "application/x-ndjson", **self._login})
            response = connection.getresponse()
            if response.status != 200:
                raise error_of(response.status, json.loads(response.read()))
            while line := response.readline(_ROW_BYTES_MAX):
                yield json.loads(line)
            raise Unavailable(f"{address} closed the connection in the middle of the range")
        except (OSError, http.client.HTTPException, ValueError) as error:
            raise Unavailable(f"{address} did not return the whole range: {error}") from error
        finally:
            self.close()

    @staticmethod
    def _rows(address: str, lines: Iterator[dict[str, Any]]) -> Iterator[tuple[str, bytes]]:
        for row in lines:
            if "key" in row:
                value = row.get("value")
                yield row["key"], base64.b64decode(row["value_base64"]) if value is None else value.encode()
            elif "count" in row:
                return
            else:
                raise Unavailable(f"{address} stopped sending: {row.get('error', row)}")

    def _request(
        self, method: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None
    ) -> dict[str, Any]:
        address = hosts.with_port(*self._addresses[self._node_index])
        connection = self._connect()
        try:
            connection.request(method, path, body, {**(headers or {}), **self._login})
            response = connection.getresponse()
            answer = json.loads(response.read(limits.MESSAGE_BYTES_MAX))
        except (OSError, http.client.HTTPException, ValueError) as error:
            self.close()
            raise Unknown(f"{address} did not answer: {error}") from error
        if not isinstance(answer, dict):
            raise Unavailable(f"{address} is not a VaultDB node")
        if response.status != 200:
            raise error_of(response.status, answer)
        return answer

    def _connect(self) -> http.client.HTTPConnection:
        if self._connection is None:
            host, port = self._addresses[self._node_index]
            connection = tls.connection(host, port, self._trust, self._timeout_s)
            try:
                connection.connect()
            except OSError as error:
                raise Unavailable(f"{hosts.with_port(host, port)} cannot be reached: {tls.reason(error)}") from error
            self._connection = connection
        return self._connection

    def _next_node(self) -> None:
        self.close()
        self._node_index = (self._node_index + 1) % len(self._addresses)


def _request_of(group: Sequence[ImportRecord]) -> tuple[str, bytes]:
    """`POST /key` takes text alone; bytes go as a transaction."""
    try:
        texts = {one.key: one.value.decode() for one in group}
        return "/key", json.dumps(texts, ensure_ascii=False).encode()
    except UnicodeDecodeError:
        puts = [{"put": one.key, "value_base64": base64.b64encode(one.value).decode()} for one in group]
        return "/txn", json.dumps({"then": puts}).encode()
