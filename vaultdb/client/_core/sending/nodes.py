"""Parses node addresses, and chooses the node for each request. This module does no I/O.

The leader is preferred, because it needs no extra hop for writes. Reads may prefer another node (read_routing.py).
While several calls of this client are in flight at one node, further calls go to others. Nodes that failed recently are
avoided.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from operator import attrgetter
from urllib.parse import urlsplit

from vaultdb.client._core.requests import MemberList
from vaultdb.errors import ConfigInvalid
from vaultdb.net import hosts
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

DEFAULT_PORT = 11000
LOCAL_NODES = tuple(f"127.0.0.1:{port}" for port in range(DEFAULT_PORT, DEFAULT_PORT + 5))
"""The addresses of the nodes that `vaultdb start` starts."""

_BACKOFF_MS_MIN = 50
_BACKOFF_MS_MAX = 10_000
_BACKOFF_FACTOR = 5
"""After a failed call, the node is avoided for this many times the duration of that call, if there is another node."""


_PORT_BACKOFF_S_MIN = 1
_PORT_BACKOFF_S_MAX = 60


class NodePort:
    """One of a node's two client ports: the one for HTTP, or the one for the Redis protocol."""

    __slots__ = ("_backoff_s", "_retry_at_ns", "cluster", "is_open", "node", "number")

    def __init__(self, node: NodeEndpoint, number: int, cluster: str = "") -> None:
        self.node = node
        self.number = number
        self.cluster = cluster
        """The id of the cluster that the client expects to find at this port. It is checked on connecting to a Redis
        protocol port. HTTP ports are not checked, and have an empty string here.
        """
        self.is_open = False
        """Whether the last attempt to connect to this port succeeded. It is tracked only for Redis protocol ports."""
        self._backoff_s = 0
        self._retry_at_ns = 0

    def opened(self) -> None:
        self.is_open, self._backoff_s, self._retry_at_ns = True, 0, 0

    def failed(self, now_ns: int) -> None:
        """Record a failure, and avoid the port for a time that doubles with each consecutive failure."""
        self.is_open = False
        self._backoff_s = min(max(2 * self._backoff_s, _PORT_BACKOFF_S_MIN), _PORT_BACKOFF_S_MAX)
        self._retry_at_ns = now_ns + self._backoff_s * NS_PER_S

    def is_backing_off(self, now_ns: Callable[[], int]) -> bool:
        return self._retry_at_ns > 0 and now_ns() < self._retry_at_ns


class NodeEndpoint:
    """A node's address and ports, and the client's record of its load and failures. `in_flight` has one element for
    each call that waits for the node. Nodes with a lower `rank` are preferred; the leader has -1.
    """

    __slots__ = (
        "_abandoned_ns", "_silent_ns", "answered_ns", "backoff_ms", "dns_name", "host", "http", "in_flight", "name",
        "native", "port", "rank", "retry_at_ns",
    )  # fmt: skip

    def __init__(self, host: str, port: int, rank: int) -> None:
        self.dns_name = host
        """The host as the program gave it, for DNS lookups. Unlike `host`, it keeps the final dot of a fully qualified
        name.
        """
        self.host = host.removesuffix(".")
        self.port = port
        self.name = hosts.with_port(self.host, port)
        self.rank = rank
        self.http = NodePort(self, port)
        self.native: NodePort | None = None
        """The node's Redis protocol ("native") port, or None if only HTTP is known to be available."""
        self.in_flight: set[object] = set()
        self.backoff_ms = 0
        self.retry_at_ns = 0
        self.answered_ns = self._abandoned_ns = self._silent_ns = 0

    def __repr__(self) -> str:
        return self.name

    def abandoned(self, started_ns: int, now_ns: int) -> int:
        """Record that a caller has stopped waiting, and return for how long such callers have waited since the node's
        last answer. Time in which several waited counts once, and time in which none waited does not count.
        """
        earlier_ns = self._silent_ns if self._abandoned_ns > self.answered_ns else 0
        silent_ns = earlier_ns + now_ns - max(started_ns, self.answered_ns, self._abandoned_ns)
        self._silent_ns, self._abandoned_ns = silent_ns, now_ns
        return silent_ns

    @property
    def is_open(self) -> bool:
        """Whether calls to the node are likely to use the Redis protocol, because the last connection attempt to that
        port succeeded.
        """
        return self.native is not None and self.native.is_open

    def set_native_port(self, number: int, cluster: str) -> None:
        """Set the node's Redis protocol ("native") port, and the id of its cluster. If `number` is 0 or `cluster` is
        empty, only HTTP is used.
        """
        native = self.native
        if not number or not cluster:
            self.native = None
        elif native is None or (native.number, native.cluster) != (number, cluster):
            self.native = NodePort(self, number, cluster)


class NodeSelector:
    """Distributes calls over the nodes.

    By default, sequential calls go to the leader or, while it is unknown, to one node chosen at random. Concurrent
    calls are spread over the nodes. A node that failed is avoided for a time that doubles with each failure.
    """

    def __init__(self, addresses: Sequence[tuple[str, int]], generator: random.Random) -> None:
        ranks = generator.sample(range(len(addresses)), len(addresses))
        self.all = [NodeEndpoint(host, port, rank) for (host, port), rank in zip(addresses, ranks, strict=True)]
        self._ranks = ranks
        self.by_rank = sorted(self.all, key=attrgetter("rank"))

    @property
    def are_open(self) -> bool:
        """Whether calls are likely to use the Redis protocol rather than HTTP, whichever node they go to."""
        return all(node.is_open for node in self.all)

    def update(self, members: MemberList) -> None:
        """Update the leader and each node's Redis protocol port from the cluster's member list. Members that the
        program did not list as nodes are ignored.
        """
        leader = members.leader and (members.leader.host, members.leader.http_port)
        for node, rank in zip(self.all, self._ranks, strict=True):
            node.rank = -1 if (node.host, node.port) == leader else rank
            node.set_native_port(_native_port(node, members), members.cluster)
        self.by_rank = sorted(self.all, key=attrgetter("rank"))

    def choose(
        self,
        now_ns: int,
        avoid: NodeEndpoint | None = None,
        *,
        spill_at: int = 1,
        order: Sequence[NodeEndpoint] | None = None,
    ) -> NodeEndpoint:
        """Return the node for the next attempt, other than `avoid` if possible. A node gets `spill_at` concurrent calls
        before the next one gets any. `order` replaces the default order of preference.
        """
        order = order or self.by_rank
        if avoid is not None:  # The pauses between retries may outlast the backoff, so failed nodes must come last.
            order = sorted(order, key=lambda node: node.retry_at_ns if node.backoff_ms else 0)
        for node in order:
            if len(node.in_flight) < spill_at and node.retry_at_ns <= now_ns and node is not avoid:
                return node
        return min(
            order,
            key=lambda node: (node is avoid, max(node.retry_at_ns - now_ns, 0), len(node.in_flight) // spill_at),
        )

    def failed(self, node: NodeEndpoint, now_ns: int, started_ns: int | None = None) -> None:
        """Record a failure, and avoid the node for a while. `started_ns` is the start time of the failed call."""
        waited_ms = 0 if started_ns is None else (now_ns - started_ns) // NS_PER_MS
        node.backoff_ms = min(max(2 * node.backoff_ms, _BACKOFF_FACTOR * waited_ms, _BACKOFF_MS_MIN), _BACKOFF_MS_MAX)
        node.retry_at_ns = now_ns + node.backoff_ms * NS_PER_MS


def _native_port(node: NodeEndpoint, members: MemberList) -> int:
    """Return the Redis protocol ("native") port of a node, or 0 if it is unknown. If the cluster knows the node under
    another host name, the node is matched by its HTTP port.
    """
    same = [one for one in members.all if (one.host, one.http_port) == (node.host, node.port)]
    ports = {one.native_port for one in same or members.all if one.http_port == node.port}
    return ports.pop() if len(ports) == 1 else 0


def addresses_of(nodes: str | Sequence[str]) -> list[tuple[str, int]]:
    """Parse "host:port,host,…", or a list of such addresses, into hosts and ports. Raises ConfigInvalid, listing every
    invalid address.
    """
    found: list[tuple[str, int]] = []
    faults: list[str] = []
    for text in _texts_of(nodes):
        try:
            found.append(_address_of(text))
        except ValueError as error:
            faults.append(f"{text!r} ({error})")
    if faults and any("@" in text for text in _texts_of(nodes)):
        # The specific messages would quote the password.
        faults = ["an address must not contain a user name or password; use a token (VAULTDB_TOKEN)"]
    if not found and not faults:
        faults.append("the address list is empty; specify at least one, such as 127.0.0.1:11000")
    if faults:
        raise ConfigInvalid("invalid node address", faults)
    return list(dict.fromkeys(found))


def scheme_of(nodes: str | Sequence[str]) -> str:
    """Return the scheme of the addresses, "http" or "https", or "" if none has one. Raises ConfigInvalid if they
    differ.
    """
    found = {text.lower().partition("://")[0] for text in _texts_of(nodes) if "://" in text}
    if len(found) > 1:
        raise ConfigInvalid(
            "invalid node address",
            [f"the URL schemes {' and '.join(sorted(found))} cannot be mixed; use the same one for all addresses"],
        )
    return next(iter(found), "")


def _texts_of(nodes: str | Sequence[str]) -> list[str]:
    texts = nodes.split(",") if isinstance(nodes, str) else nodes
    return [text.strip() for text in texts if text.strip()]


def _address_of(text: str) -> tuple[str, int]:
    """Parse one address into host and port. Raises ValueError."""
    location = text.rpartition("://")[2]
    if location.count(":") > 1 and "[" not in location:
        raise ValueError("an IPv6 address must be in brackets, as in [::1]:11000")
    parts = urlsplit(text if "//" in text else f"//{text}")
    if parts.scheme not in ("", "http", "https"):
        raise ValueError(
            f"the scheme {parts.scheme} is not supported; use host:port, http://host:port or https://host:port"
        )
    if parts.path not in ("", "/") or parts.query or parts.username:
        raise ValueError("expected host:port, without a path or query")
    name = parts.hostname or ""
    try:
        host = hosts.checked_name(hosts.canonical(name.removesuffix(".")))
    except OSError as error:
        raise ValueError(error.strerror) from error
    except ValueError as error:
        raise ValueError(f"the host {error}") from error
    return host + "." * name.endswith("."), DEFAULT_PORT if parts.port is None else parts.port
