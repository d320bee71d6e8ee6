r"""Records and replays Redis protocol exchanges with a real node. An exchange has this form:

    {"connection": name, "send": ["SET", "a", "1"], "answer": "+OK\r\n", "keep": {name: pattern}, "drawn": pattern}

`answer` holds the exact bytes of the reply, decoded as Latin-1. An optional `answers` gives the number of replies to
read. `keep` saves parts of the reply, which later commands refer to as {name}. `drawn` matches the parts that differ
from run to run. Progress notifications of watches can arrive at any time, so they are skipped unless `progress` is
true.
"""

from __future__ import annotations

import json
import re
import socket
from collections.abc import Iterable, Iterator
from typing import Any, Self

from tests.api.resp.wire import encoded
from tests.processes import PATIENCE_S
from tests.released.documents import Document, differences, filled, named

_END = b"\r\n"
_RANDOM = "<drawn>"
_FORMERLY_REFUSED = (["SELECT", "3"], ["LPUSH", "l", "1"])
_FIRST = "first"
_OWN_ERROR_CODES = ("-CLUSTERDOWN", "-OOM", "-TRYAGAIN", "-UNKNOWN")
"""The error codes that Redis does not have, or uses with a different meaning."""
_PROGRESS = b"vault.progress"
_PROGRESS_WITHIN = 30
"""A progress notification is recognized by finding _PROGRESS within this many bytes of its start."""


class Client:
    """Sends commands to the node at `port` over named connections, and stores the values that `keep` saves."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._connections: dict[str, Connection] = {}
        self._kept: dict[str, Any] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for connection in self._connections.values():
            connection.close()

    def record(self, exchange: Document) -> Document:
        """Send the command of `exchange`, and return the exchange with the reply in its recorded form."""
        answer = self._send(exchange)
        if any(name not in self._kept for name in exchange.get("keep", {})):
            raise ValueError(f"{exchange} keeps nothing of {answer!r}")
        return exchange | {"answer": _mask_random(exchange, named(answer, self._kept))}

    def faults(self, exchanges: Iterable[Document]) -> Iterator[str]:
        """Replay the exchanges, and yield a message for each reply that differs from the recording."""
        for exchange in exchanges:
            if exchange["send"] in _FORMERLY_REFUSED:
                continue
            found = _mask_random(exchange, named(self._send(exchange), self._kept))
            if not _is_the_same(exchange["answer"], found):
                yield f"{' '.join(exchange['send'])}: {found!r}, and was {exchange['answer']!r}"

    def _send(self, exchange: Document) -> str:
        name = exchange.get("connection", _FIRST)
        if name not in self._connections:
            self._connections[name] = Connection(self._port)
        connection = self._connections[name]
        words = [word.encode("latin-1") for word in filled(exchange["send"], self._kept)]
        answer = connection.send(words, exchange.get("answers", 1), exchange.get("progress", False))
        for kept, pattern in exchange.get("keep", {}).items():
            if found := re.search(pattern, answer):
                self._kept[kept] = found[0]
        return answer


class Connection:
    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S)
        self._received = b""

    def send(self, words: list[bytes], answers: int, with_progress: bool) -> str:
        if words:
            self._socket.sendall(encoded(*words))
        found: list[bytes] = []
        while len(found) < answers:
            answer = self._next()
            if with_progress or _PROGRESS not in answer[:_PROGRESS_WITHIN]:
                found.append(answer)
        return b"".join(found).decode("latin-1")

    def _next(self) -> bytes:
        while True:
            try:
                end = _end_of(self._received, 0)
            except ValueError:
                if not (more := self._socket.recv(65_536)):
                    raise ConnectionError("the node has closed the connection") from None
                self._received += more
            else:
                found, self._received = self._received[:end], self._received[end:]
                return found

    def close(self) -> None:
        self._socket.close()


def _end_of(data: bytes, begin: int) -> int:
    """Return the offset of the end of the reply that starts at `begin`. Raise ValueError if the reply is incomplete."""
    end = data.index(_END, begin) + len(_END)
    kind, line = data[begin : begin + 1], data[begin + 1 : end - len(_END)]
    if kind in b"$=!" and int(line) >= 0:
        end += int(line) + len(_END)
        if end > len(data):
            raise ValueError("more is to come")
    elif kind in b"*~>%":
        for _ in range(int(line) * (2 if kind == b"%" else 1)):
            end = _end_of(data, end)
    return end


def _mask_random(exchange: Document, answer: str) -> str:
    return re.sub(exchange["drawn"], _RANDOM, answer) if "drawn" in exchange else answer


def _is_the_same(recorded: str, found: str) -> bool:
    was, now = recorded.split("\r\n"), found.split("\r\n")
    if was[1:2] == ["# Server"]:  # INFO may have gained fields.
        return set(was) <= set(now)
    return len(was) == len(now) and all(map(_is_the_same_line, was, now))


def _is_the_same_line(was: str, now: str) -> bool:
    """Compare two lines, ignoring the message text of VaultDB's own errors. Programs rely only on the first word and on
    the JSON after the tab.
    """
    if was.startswith("-ERR unknown command"):  # An explanation may follow.
        return now.startswith(was)
    message, _, result = was.partition("\t")
    word = message.split(" ")[0]
    if was == now or now.split(" ")[0] != word or not (result or word in _OWN_ERROR_CODES):
        return was == now
    return not result or not list(differences(json.loads(result), json.loads(now.partition("\t")[2] or "{}")))
