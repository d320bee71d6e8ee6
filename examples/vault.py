"""A small blocking client for VaultDB's HTTP API that uses only the standard library.

It shows how to survive a node's failure without executing a write twice. Every write carries an `Idempotency-Key`, so
it can be retried on any node until one of them reports its outcome. Values are text. An instance is not thread-safe.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import os
import ssl
import time
import uuid
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

NODES = tuple(f"127.0.0.1:{port}" for port in range(11000, 11005))
"""The nodes that `python launcher.py` starts."""

Document = dict[str, Any]

_PAUSE_MIN_S = 0.02
_PAUSE_MAX_S = 0.5
_WATCH_SILENCE_S = 15.0
"""The read timeout of a watch. A node sends an event at least every 5 s."""


class Refused(Exception):
    """A node rejected the request. It had no effect, and retrying would not help. `code` is machine-readable."""

    def __init__(self, status: int, problem: Document) -> None:
        self.status = status
        self.code = str(problem.get("code"))
        self.problem = problem
        super().__init__(f"{status} {self.code}: {problem.get('detail')}")


class Undecided(Exception):
    """No node reported the outcome in time. A write may have happened, or may still happen."""


class Compacted(Exception):
    """The changes that a watch needs to resume are no longer kept. Scan again, and watch from that revision."""


class Value(NamedTuple):
    text: str
    revision: int
    """The revision of the write that set the value."""


class Snapshot(NamedTuple):
    revision: int
    values: dict[str, Value]
    """All keys of the range at `revision`, with their values."""


class Event(NamedTuple):
    revision: int
    changes: dict[str, str | None]
    """The new value of each key that the revision changed, or None if it was deleted. An event without changes reports
    progress: everything up to `revision` has been sent.
    """
    previous: int
    """The revision of the previous event with changes or, if there was none, the revision after which the watch began.
    A client compares it with the last such event that it received, to detect a gap.
    """


class Vault:
    def __init__(
        self,
        nodes: Sequence[str] = NODES,
        *,
        patience_s: float = 30.0,
        answer_s: float = 6.0,
        cacert: str | None = None,
        token: str | None = None,
    ) -> None:
        """Create a client for `nodes`, each as host:port. The first is used until it fails.

        `patience_s` is the timeout of a call with all its retries, and `answer_s` that of one attempt; a node responds
        within its `api.request_timeout_ms` (5 s). `cacert` is the cluster's CA file, or None without TLS. `token` is
        None if the nodes require none.
        """
        self.cacert, self.token = cacert, token
        self._tls = None if cacert is None else ssl.create_default_context(cafile=cacert)
        self._token = {} if token is None else {"Authorization": f"Bearer {token}"}
        self.nodes = nodes
        self._node_index = 0
        self.patience_s = patience_s
        self._answer_s = answer_s
        self._connection: http.client.HTTPConnection | None = None

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    # Keys.

    def get(self, key: str, **parameters: object) -> Value | None:
        """Return the value of a key, or None if it does not exist. The read is linearizable unless `parameters` choose
        another level, as in `consistency="session", min_revision=…`.
        """
        try:
            headers, body = self._request("GET", _path(f"/key/{_quoted(key)}", parameters), None, {})
        except Refused as refused:
            if refused.code == "not_found":
                return None
            raise
        return Value(json.loads(body)[key], int(headers["etag"].strip('"')))

    def put(self, key: str, text: str, *, once: str | None = None, **conditions: str) -> int:
        """Set the key and return the revision. `conditions` are headers such as `If_Match='"7"'`; if one does not hold,
        this raises Refused with the code precondition_failed.
        """
        headers = {name.replace("_", "-"): value for name, value in conditions.items()}
        return int(self._write("PUT", f"/key/{_quoted(key)}", text.encode(), headers, once)["revision"])

    def put_all(self, pairs: dict[str, str]) -> int:
        """Set all keys in one revision."""
        return int(self.call("POST", "/key", pairs)["revision"])

    def txn(self, compare: list[Document], then: list[Document], otherwise: Sequence[Document] = ()) -> Document:
        """Execute `then` if every comparison holds, or else `otherwise`. Return {"revision", "succeeded",
        "results"}.
        """
        return self.call("POST", "/txn", {"compare": compare, "then": then, "else": list(otherwise)})

    def call(self, method: str, path: str, document: object = None, *, once: str | None = None) -> Document:
        """Send a write and return its response.

        `once` is the idempotency key: a later request with the same key gets the first response and has no effect. By
        default a random key is used, so that retries never execute the write twice.
        """
        return self._write(method, path, None if document is None else json.dumps(document).encode(), {}, once)

    def repeat(self, method: str, path: str) -> None:
        """Send a write that is safe to repeat, such as a keep-alive, without an idempotency key for the cluster to
        store.
        """
        self._request(method, path, None, {})

    # Ranges.

    def scan(self, **span: str) -> Snapshot:
        """Read a range (`prefix=` or `key=`) at one revision, over as many pages as it takes. A watch from the next
        revision then reports every later change.
        """
        while True:
            with contextlib.suppress(_Restart):
                return self._scan(_bounds(span))

    def watch(self, from_revision: int, *, conflate: bool = False, **span: str) -> Iterator[Event]:
        """Yield every change in a range (`prefix=` or `key=`) from `from_revision` on, in order and without gaps.

        This fails over to the next node. It raises Compacted, or Undecided if no node responds.
        """
        last_revision = from_revision - 1
        backoff = _Backoff(self.patience_s)
        while True:
            previous = last_revision
            parameters = {**span, "from_revision": last_revision + 1, "conflate": "true" if conflate else "false"}
            with contextlib.suppress(_NextNode):
                for event in self._stream(_path("/watch", parameters)):
                    if event.previous != previous:
                        break  # an event is missing, so resume on the next node
                    if event.changes:
                        previous = event.revision
                    last_revision = event.revision
                    backoff = _Backoff(self.patience_s)
                    yield event
            self._node_index += 1
            backoff.pause("no node serves the watch")

    # Implementation.

    def _scan(self, bounds: dict[str, str]) -> Snapshot:
        values: dict[str, Value] = {}
        parameters: dict[str, object] = dict(bounds)
        while True:
            try:
                page = json.loads(self._request("GET", _path("/keys", parameters), None, {})[1])
            except Refused as refused:
                if refused.code == "cursor_expired":  # a cursor is valid only briefly, and only on its own node
                    raise _Restart from refused
                raise
            values |= {row["key"]: Value(row["value"], row["revision"]) for row in page["keys"]}
            if not page["more"]:
                return Snapshot(page["revision"], values)
            parameters = {"cursor": page["cursor"]}

    def _write(self, method: str, path: str, body: bytes | None, headers: dict[str, str], once: str | None) -> Document:
        answer: Document = json.loads(self._request(method, path, body, {**self._name(once), **headers})[1])
        return answer

    def _name(self, once: str | None) -> dict[str, str]:
        """Return the header that identifies a write. It is the same for all its retries."""
        return {"Idempotency-Key": once or str(uuid.uuid4())}

    def _request(
        self, method: str, path: str, body: bytes | None, headers: dict[str, str]
    ) -> tuple[dict[str, str], bytes]:
        """Send the request to one node after another until one reports the outcome. Return its headers and body."""
        backoff = _Backoff(self.patience_s)
        while True:
            try:
                status, fields, answer = self._try(method, path, body, headers)
            except (OSError, http.client.HTTPException) as error:
                message = f"{self._node} did not answer: {error!r}"
            else:
                if status < 300:
                    return fields, answer
                problem = json.loads(answer)
                if problem.get("outcome") == "rejected" and "retry-after" not in fields:
                    raise Refused(status, problem)
                message = f"{self._node} answered {status}: {problem.get('detail')}"
            self.close()
            self._node_index += 1
            backoff.pause(message)

    def _try(
        self, method: str, path: str, body: bytes | None, headers: dict[str, str]
    ) -> tuple[int, dict[str, str], bytes]:
        if self._connection is None:
            self._connection = self._connected(self._answer_s)
        self._connection.request(method, path, body, {**self._token, **headers})
        response = self._connection.getresponse()
        return response.status, {name.lower(): value for name, value in response.getheaders()}, response.read()

    def _connected(self, timeout_s: float) -> http.client.HTTPConnection:
        if self._tls is None:
            return http.client.HTTPConnection(self._node, timeout=timeout_s)
        return http.client.HTTPSConnection(self._node, timeout=timeout_s, context=self._tls)

    @property
    def _node(self) -> str:
        return self.nodes[self._node_index % len(self.nodes)]

    def _stream(self, path: str) -> Iterator[Event]:
        """Yield the Server-Sent Events of one connection. This ends, or raises _NextNode, when the node stops
        sending.
        """
        connection = self._connected(_WATCH_SILENCE_S)
        try:
            connection.request("GET", path, headers=self._token)
            response = connection.getresponse()
            if response.status != 200:
                problem = json.loads(response.read())
                if problem.get("code") == "compacted":
                    raise Compacted(str(problem.get("detail")))
                if problem.get("outcome") == "rejected" and response.headers["Retry-After"] is None:
                    raise Refused(response.status, problem)
                return
            fields: dict[str, str] = {}
            for line in response:
                if text := line.decode().rstrip("\n"):
                    name, _, value = text.partition(": ")
                    fields[name] = value
                    continue
                if (event := _event(fields)) is None:
                    return
                yield event
                fields = {}
        except (OSError, http.client.HTTPException) as error:
            raise _NextNode from error
        finally:
            connection.close()


class SessionVault(Vault):
    """A client for long-lived programs that write much. It numbers its writes in a session, instead of using
    idempotency keys.

    A session also rejects a delayed attempt of a write once the next write has been sent. After `ttl_ms` without a
    write, calls raise Refused with `session_not_found`. The outcome of an Undecided write then stays unknown, and a new
    session is needed.
    """

    def __init__(self, nodes: Sequence[str] = NODES, *, ttl_ms: int = 60_000) -> None:
        super().__init__(nodes)
        self._sequence = 0
        self._session = ""
        self._session = self.call("POST", "/session", {"ttl_ms": ttl_ms})["session"]

    def end(self) -> None:
        """End the session now instead of after `ttl_ms`. Later writes use idempotency keys."""
        session, self._session = self._session, ""
        try:
            self.repeat("DELETE", f"/session/{session}")
        except Refused as refused:
            if refused.code != "session_not_found":
                raise

    def _name(self, once: str | None) -> dict[str, str]:
        if once is not None or not self._session:
            return super()._name(once)
        self._sequence += 1  # all earlier writes have been answered or abandoned
        return {"Vaultdb-Session": f"{self._session}; seq={self._sequence}; lowest={self._sequence}"}


class _NextNode(Exception):
    pass


class _Restart(Exception):
    pass


class _Backoff:
    """Exponential backoff with an overall timeout."""

    def __init__(self, patience_s: float) -> None:
        self._ends = time.monotonic() + patience_s
        self._pause_s = _PAUSE_MIN_S

    def pause(self, message: str) -> None:
        """Sleep before the next attempt, or raise Undecided with `message` if the timeout would pass."""
        if time.monotonic() + self._pause_s > self._ends:
            raise Undecided(message)
        time.sleep(self._pause_s)
        self._pause_s = min(2 * self._pause_s, _PAUSE_MAX_S)


def _event(fields: dict[str, str]) -> Event | None:
    """Parse an event. Return None if the node ended the watch, which can resume on another. Raises Compacted."""
    data = json.loads(fields["data"])
    if fields["event"] == "compacted":
        raise Compacted(f"revisions from {data['oldest_revision']} on are kept: {data['reason']}")
    if fields["event"] == "dropped":
        return None
    changes = {row["key"]: row.get("value") for row in data.get("changes", ())}
    return Event(data["revision"], changes, data["previous"])


def _bounds(span: dict[str, str]) -> dict[str, str]:
    """Return the query parameters of a range. A single key becomes the range from it to its successor."""
    return {"start": span["key"], "end": span["key"] + "\0"} if "key" in span else span


def _quoted(key: str) -> str:
    return quote(key, safe="/")


def _path(path: str, parameters: dict[str, Any]) -> str:
    return f"{path}?{urlencode(parameters)}" if parameters else path


def arguments(description: str | None) -> argparse.ArgumentParser:
    """Return a parser with the options --nodes and --cacert. Pass its result to `vault_of`."""
    parser = argparse.ArgumentParser(description=(description or "").partition("\n")[0])
    parser.add_argument("--nodes", default=",".join(NODES), metavar="HOST:PORT,…", help="default: %(default)s")
    cacert = os.environ.get("VAULTDB_CACERT")
    parser.add_argument("--cacert", default=cacert, metavar="FILE", help="of nodes that speak TLS; or VAULTDB_CACERT")
    return parser


def vault_of(options: argparse.Namespace) -> Vault:
    return Vault(options.nodes.split(","), cacert=options.cacert, token=os.environ.get("VAULTDB_TOKEN"))
