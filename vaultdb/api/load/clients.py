"""Counts requests, bytes, errors and refusals by client. This module does no I/O.

A request only increments integers of its own connection. They are added to the client's totals once a second, and when
the connection closes or changes its token.

A client without a token is named by CLIENT SETNAME, or by the first User-Agent header of its connection. The byte
counts include watch traffic. A batch counts as refused only if its first operation was refused.
"""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict, deque
from operator import add
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.errors import Busy, InsufficientStorage, NotFound, Unavailable
from vaultdb.runtime.clock import NS_PER_S

COUNTERS = ("requests", "write_requests", "received_bytes", "sent_bytes", "errors", "refused")
UNSERVED_STATUSES = (Busy.http_status, Unavailable.http_status, InsufficientStorage.http_status)
"""The statuses of valid requests that the node could not serve at the time, or that exceeded a limit."""
OTHER_TOKENS = "(other)"
"""The metrics label shared by all tokens beyond the first `limits.TOKEN_LABELS_MAX`. It is not a valid token name."""
_NAME_BYTES_MAX = 64
_LABEL_IDLE_NS = 3_600 * NS_PER_S
"""A token that has been idle for this long loses its own label in the metrics, so that revoked tokens make room for new
ones.
"""
_ZERO = (0,) * len(COUNTERS)

_Counts = tuple[int, ...]
"""The values of COUNTERS."""


class ClientId(NamedTuple):
    """Identifies a client in the load statistics: by its token or, if it has none, by its address and the name that it
    gave itself. All fields are None in the entry that sums up the clients that did not fit into the table.
    """

    token: str | None = None
    address: str | None = None
    name: str | None = None


class ConnectionLoad:
    """The identity of one connection's client, and its request and byte counts that have not yet been added to the
    `ClientTable`.
    """

    __slots__ = (*COUNTERS, "_table", "address", "counted_token", "is_closed", "must_throttle", "name", "token")

    requests: int
    write_requests: int
    received_bytes: int
    sent_bytes: int
    errors: int
    refused: int

    def __init__(self, table: ClientTable, address: str) -> None:
        self._table = table
        self.address = address
        self.name: str | None = None
        """The name that the client gave itself, which may be empty. It is None until `rename` is called."""
        self.token: str | None = None
        self.counted_token: str | None = None
        """The token against whose connection limit this connection is counted. It is None if the connection is not
        logged in, or if the token had already reached its limit.
        """
        self.is_closed = False
        self.must_throttle = False
        """Whether the connection must be paused for `limits.THROTTLE_MS`, because one of its requests was refused with
        Busy.
        """
        self._reset()

    @property
    def client(self) -> ClientId:
        return ClientId(self.token) if self.token else ClientId(None, self.address, self.name or None)

    def rename(self, name: bytes) -> None:
        """Set the client's name to the first word of `name`, which may be a User-Agent header."""
        self.name = name[:_NAME_BYTES_MAX].partition(b" ")[0].decode("ascii", "replace")

    def log_in(self, token: str, connections_max: int | None, request_bytes: int = 0) -> bool:
        """Attribute the current request and all later requests on this connection to `token`. Return False if the token
        already has `connections_max` other connections. `request_bytes` is the size of the current request: these bytes
        have already been counted as received, and are now charged to `token` instead of the previous client.
        """
        if token != self.token and self.requests:
            request_bytes = min(request_bytes, self.received_bytes)
            self.received_bytes -= request_bytes
            self.flush()
            self.received_bytes = request_bytes
        self._release()
        self.token = token
        connections = self._table.token_connections
        if connections_max is not None and connections[token] >= connections_max:
            return False
        if not self.is_closed:
            connections[token] += 1
            self.counted_token = token
        return True

    def log_out(self) -> None:
        self.flush()
        self._release()
        self.token = None

    def count_failure(self, status: int, requests: int = 1) -> None:
        """Count requests that ended with this HTTP status, or its equivalent. A missing key is not an error, since the
        Redis protocol has an ordinary reply for it.
        """
        if status in UNSERVED_STATUSES:
            self.refused += requests
            self.must_throttle |= status == Busy.http_status
        elif status != NotFound.http_status:
            self.errors += requests
        if self.is_closed:  # the client has given up waiting
            self.flush()

    def flush(self) -> None:
        """Add this connection's counts to the `ClientTable`, and reset them."""
        counts = (self.requests, self.write_requests, self.received_bytes, self.sent_bytes, self.errors, self.refused)
        if counts != _ZERO:
            self._table.add(self.client, counts)
            self._reset()

    def close(self) -> None:
        self.is_closed = True
        self.flush()
        self._release()
        self._table.open.discard(self)

    def _reset(self) -> None:
        self.requests = self.write_requests = self.received_bytes = self.sent_bytes = self.errors = self.refused = 0

    def _release(self) -> None:
        token, self.counted_token = self.counted_token, None
        if token is not None:
            connections = self._table.token_connections
            connections[token] -= 1
            if not connections[token]:
                del connections[token]


class ClientTable:
    """The counts of all clients in each of the last seconds, and the totals of each token."""

    def __init__(self) -> None:
        self.open: set[ConnectionLoad] = set()
        self.token_connections: Counter[str] = Counter()
        self._current: dict[ClientId, _Counts] = {}
        self._seconds: deque[dict[ClientId, _Counts]] = deque(maxlen=limits.LOAD_WINDOW_S)
        self._token_totals: dict[str, _Counts] = {}
        self._token_active_ns: dict[str, int] = {}
        """The time of the last request of each token that has its own label in the metrics."""

    def connect(self, address: str) -> ConnectionLoad:
        """Return the counters of a new connection. The caller must close them."""
        connection = ConnectionLoad(self, address)
        self.open.add(connection)
        return connection

    def add(self, client: ClientId, counts: _Counts) -> None:
        current = self._current
        if client.token is None and client not in current and len(current) >= limits.LOAD_CLIENTS_MAX:
            client = ClientId()
        current[client] = _sum(current.get(client), counts)

    def end_second(self, now_ns: int) -> None:
        active = [connection for connection in self.open if connection.received_bytes or connection.sent_bytes]
        if len(active) + len(self._current) > limits.LOAD_CLIENTS_MAX:  # the busiest must get the rows that are left
            active.sort(key=lambda connection: -connection.requests)
        for connection in active:
            connection.flush()
        ended, self._current = self._current, {}
        self._seconds.append(ended)
        active_ns, totals = self._token_active_ns, self._token_totals
        for token in [token for token, last_ns in active_ns.items() if now_ns - last_ns > _LABEL_IDLE_NS]:
            del active_ns[token], totals[token]
        for (label, _, _), counts in ended.items():
            if label is None:
                continue
            if label in active_ns or len(active_ns) < limits.TOKEN_LABELS_MAX:
                active_ns[label] = now_ns
                totals[label] = _sum(totals.get(label), counts)
            else:
                totals[OTHER_TOKENS] = _sum(totals.get(OTHER_TOKENS), counts)

    def busiest(self, window_s: float) -> list[dict[str, Any]]:
        """Return the request and byte rates of the clients with the most requests. `window_s` is the length of the
        period that the recorded counts cover.
        """
        connections = Counter(connection.client for connection in self.open)
        seconds: defaultdict[ClientId, list[_Counts]] = defaultdict(list, {client: [_ZERO] for client in connections})
        for second in self._seconds:
            for client, counts in second.items():
                seconds[client].append(counts)
        totals = {client: [*map(sum, zip(*rows, strict=True))] for client, rows in seconds.items()}
        return [
            client._asdict()
            | {"connections": connections[client]}
            | {f"{name}_per_s": round(count / window_s, 1) for name, count in zip(COUNTERS, counts, strict=True)}
            for client, counts in heapq.nlargest(limits.LOAD_CLIENT_ROWS_MAX, totals.items(), key=lambda row: row[1])
        ]

    def token_totals(self) -> dict[str, dict[str, int]]:
        """Return each token's number of open connections, and its counts since it was first listed separately in the
        metrics.
        """
        connections: Counter[str] = Counter()
        for token, count in self.token_connections.items():
            connections[token if token in self._token_totals else OTHER_TOKENS] += count
        return {
            label: {f"{name}_total": count for name, count in zip(COUNTERS, counts, strict=True)}
            | {"connections": connections[label]}
            for label, counts in self._token_totals.items()
        }


def _sum(total: _Counts | None, counts: _Counts) -> _Counts:
    return counts if total is None else tuple(map(add, total, counts))
