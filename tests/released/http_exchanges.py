"""Records and replays HTTP exchanges with a real node. An exchange has this form:

    {"request": {"method", "target", "headers", "json" or "body" or "base64" or "repeated" or "pieces", "events"},
     "answer": {"status", "headers", "json" or "text" or "base64" or "lines" or "events" or "tar"},
     "keep": {name: field}}

In a request, `events` is the number of events to read from an endless stream. `keep` saves fields of the response,
which later requests refer to as {name}.
"""

from __future__ import annotations

import base64
import http.client
import io
import json
import tarfile
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any

from tests.processes import PATIENCE_S
from tests.released.documents import Document, differences, filled, in_the_end, named, shape_of, without_differences

_STATUS = "/status"
_DIGITS = "<digits>"
"""A placeholder for a numeric header value that differs from run to run."""
_CONNECTION_HEADERS = frozenset(("connection", "content-length", "date", "keep-alive", "server", "transfer-encoding"))
_LISTS = frozenset(("allow", "vary"))
"""Headers whose value is a set of names."""
_DIFFERENT_HEADERS = frozenset(("vaultdb-applied-index", "vaultdb-expires-at", "vaultdb-staleness-ms"))


class Client:
    """Sends requests to the node at `port`, and stores the values that `keep` saves from the responses."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._kept: dict[str, Any] = {}

    def record(self, exchange: Document) -> Document:
        """Send the request of `exchange`, and return the exchange with the response in its recorded form."""
        answer = self._send(exchange["request"])
        for name, field in exchange.get("keep", {}).items():
            self._kept[name] = answer["json"][field]
        answer = named(answer, self._kept)
        for name in answer["headers"].keys() & _DIFFERENT_HEADERS:
            answer["headers"][name] = _DIGITS
        content = {kind: value for kind, value in answer.items() if kind not in ("status", "headers")}
        by_shape = exchange.get("by_shape") or "tar" in content
        answer |= shape_of(content) if by_shape else without_differences(content)
        return {name: value for name, value in exchange.items() if name != "by_shape"} | {"answer": answer}

    def faults(self, exchanges: Iterable[Document]) -> Iterator[str]:
        """Replay the exchanges, and yield a message for each difference from the recorded responses."""
        for exchange in exchanges:
            check = partial(self._faults, exchange)
            yield from in_the_end(check) if exchange["request"]["target"] == _STATUS else check()

    def _faults(self, exchange: Document) -> list[str]:
        request = exchange["request"]
        answer = self._send(request)
        for name, field in exchange.get("keep", {}).items():
            self._kept[name] = (answer.get("json") or {}).get(field, "")
        if exchange["answer"]["status"] == 202 and answer["headers"].get("vaultdb-ack") == "committed":
            return []  # The result of a queued write may overtake its acknowledgement, as in every release.
        if exchange["answer"]["headers"].get("content-type") == "text/event-stream":  # It names its charset from 0.7.0.
            answer["headers"]["content-type"] = answer["headers"]["content-type"].removesuffix("; charset=utf-8")
        messages = _differences(filled(exchange["answer"], self._kept), answer)
        return [f"{request['method']} {request['target']}: {message}" for message in messages]

    def _send(self, recorded: Document) -> Document:
        request = filled(recorded, self._kept)
        connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=PATIENCE_S)
        try:
            connection.request(request["method"], request["target"], _body(request), request.get("headers", {}))
            response = connection.getresponse()
            headers = {name.lower(): value for name, value in response.getheaders()}
            answer: Document = {
                "status": response.status,
                "headers": {name: value for name, value in headers.items() if name not in _CONNECTION_HEADERS},
            }
            if "events" in request and response.status == 200:
                return answer | {"events": list(_events(response, request["events"]))}
            return answer | _content(headers.get("content-type", ""), response.read())
        finally:
            connection.close()


def _body(request: Document) -> bytes | Iterator[bytes] | None:
    if "json" in request:
        return json.dumps(request["json"]).encode()
    if "base64" in request:
        return base64.b64decode(request["base64"])
    if "repeated" in request:
        return str(request["repeated"]["text"]).encode() * int(request["repeated"]["times"])
    if "pieces" in request:  # sent as chunks
        return (piece.encode() for piece in request["pieces"])
    return str(request["body"]).encode() if "body" in request else None


def _content(media_type: str, body: bytes) -> Document:
    if not body:
        return {}
    if media_type.endswith(("/json", "+json")):
        return {"json": json.loads(body)}
    if media_type == "application/x-ndjson":
        return {"lines": [json.loads(line) for line in body.splitlines()]}
    if media_type == "application/x-tar":
        with tarfile.open(fileobj=io.BytesIO(body)) as tar:
            manifest = tar.extractfile("manifest.json")
            assert manifest is not None
            return {"tar": {"first": tar.getnames()[0], "manifest": json.load(manifest)}}
    try:
        return {"text": body.decode()}
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(body).decode()}


def _events(response: http.client.HTTPResponse, count: int) -> Iterator[Document]:
    """Yield the next `count` Server-Sent Events, or fewer if the stream ends."""
    for _ in range(count):
        event: Document = {}
        while line := response.readline().decode().rstrip("\n"):
            name, _, value = line.partition(": ")
            event[name] = json.loads(value) if name == "data" else value
        if not event:
            return
        yield event


def _differences(recorded: Document, answer: Document) -> Iterator[str]:
    headers = recorded["headers"]
    found = {
        name: headers[name] if name in headers and _is_equivalent(name, headers[name], value) else value
        for name, value in answer["headers"].items()
    }
    yield from differences(recorded, answer | {"headers": found})


def _is_equivalent(name: str, was: str, is_now: str) -> bool:
    if name in _LISTS:
        return _names(was) <= _names(is_now)
    return was == _DIGITS and is_now.isdigit()


def _names(header: str) -> set[str]:
    return {name.strip().lower() for name in header.split(",")}
