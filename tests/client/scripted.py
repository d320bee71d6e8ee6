"""A scripted cluster for testing the executor without sockets or threads, on a fake clock."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any

from vaultdb.client._core.requests import MemberAddress, MemberList, NodeReply, RawEvent, Request, WatchRequest, WriteId
from vaultdb.client._core.sending.executor import RequestExecutor
from vaultdb.client._core.sending.nodes import NodeEndpoint, NodePort
from vaultdb.client._core.steps import Steps, run
from vaultdb.errors import Unavailable, VaultError
from vaultdb.runtime.clock import NS_PER_S

Script = Callable[["Cluster", NodeEndpoint, Request, WriteId | None], NodeReply | VaultError]


def led_by(host: str) -> NodeReply:
    """Return the reply to ListMembers of a cluster whose only member and leader is `host`."""
    leader = MemberAddress(host, 11000, 13000)
    return NodeReply(MemberList("c1", leader, [leader]), 0)


class Stream:
    """A scripted watch stream. Each element is an error, or a list of events that arrive together. After the last one,
    the stream is silent.
    """

    def __init__(self, events: Sequence[Sequence[RawEvent] | VaultError]) -> None:
        self.events = list(events)
        self.is_closed = False
        self.received_bytes = 0

    def close(self) -> None:
        self.is_closed = True

    abort = close


class Cluster:
    """A Transport whose replies come from a script. `requests` records each request with its node and WriteId."""

    def __init__(self, script: Script | None = None, nodes: int = 3, seed: int = 1) -> None:
        self.now_ns = 0
        self.requests: list[tuple[NodeEndpoint, Request, WriteId | None]] = []
        self.watched: list[tuple[NodeEndpoint, WatchRequest]] = []
        self.streams: list[Stream] = []
        self._script = script
        addresses = [(f"node{number}", 11000) for number in range(nodes)]
        self.executor = RequestExecutor(addresses, generator=random.Random(seed), now_ns=lambda: self.now_ns)

    def run(self, steps: Steps[Any]) -> Any:
        return run(steps, self)

    def send(self, port: NodePort, request: Request, write_id: WriteId | None, timeout_s: float) -> NodeReply:
        assert timeout_s > 0
        node = port.node
        if isinstance(request, WatchRequest):
            return NodeReply(self.listen(node, request, timeout_s), 0)
        self.requests.append((node, request, write_id))
        assert self._script is not None
        result = self._script(self, node, request, write_id)
        if isinstance(result, VaultError):
            result.is_answer = result.is_answer or result.retry_after_s is None  # only nodes return permanent errors
            raise result
        return result

    def spawn(self, steps: Steps[None]) -> None:
        self.run(steps)

    def sleep(self, seconds: float) -> None:
        self.now_ns += int(seconds * NS_PER_S)

    def close(self) -> None:
        """There is nothing to close."""

    def listen(self, node: NodeEndpoint, watch: WatchRequest, timeout_s: float) -> Stream:
        self.watched.append((node, watch))
        if not self.streams:
            self.sleep(timeout_s)
            raise Unavailable("no more streams")
        return self.streams.pop(0)

    def receive(self, stream: Stream, timeout_s: float) -> Sequence[RawEvent]:
        assert not stream.is_closed
        if not stream.events:
            self.sleep(timeout_s)
            return ()
        result = stream.events.pop(0)
        if isinstance(result, VaultError):
            raise result
        return result
