"""The choices of one connection: protocol, database, a transaction it has begun. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from vaultdb import limits
from vaultdb.api.model.levels import LINEARIZABLE, STALE, ConsistencyLevel
from vaultdb.api.resp.arguments import parse_integer
from vaultdb.api.resp.login import RedisLogin
from vaultdb.api.resp.pubsub.broker import PubSubBroker, Subscriber
from vaultdb.api.resp.pubsub.subscriber_counts import SubscriberCounts
from vaultdb.api.resp.replies import CommandError, Reply
from vaultdb.api.resp.txn.buffer import CommandCall, KeyState
from vaultdb.api.resp.txn.coordinator import TxnCoordinator
from vaultdb.api.resp.writer import ConnectionWatches
from vaultdb.runtime.clock import monotonic_ns

REDIS_VERSION = "7.0.0"
"""Commands answer as this version of Redis does. Clients decide by it what they may send."""
SUPPRESS_ALL = -1
DATABASES = ("linearizable", "session", "stale")
"""All have the same keys; the number says how fresh reads are."""


def parse_database(text: bytes) -> int:
    """Raises Refusal."""
    number = parse_integer(text)
    if not 0 <= number < len(DATABASES):
        raise CommandError("ERR DB index is out of range")
    return number


class RedisServerIdentity(NamedTuple):
    """What the node tells of itself."""

    name: str
    cluster: str
    version: str
    port: int
    members: int


class RedisServerState(Protocol):
    """What a connection may know of the node and of the others."""

    identity: RedisServerIdentity
    broker: PubSubBroker
    subscriber_counts: SubscriberCounts
    transactions: TxnCoordinator
    connections_max: int
    accepted: int
    started_ns: int

    @property
    def commands_total(self) -> int: ...

    @property
    def has_authors(self) -> bool:
        """Whether events say who made them, and why keys went."""
        ...

    def sessions(self) -> list[RedisSession]: ...


@dataclass(slots=True)
class RedisSession:
    server: RedisServerState
    subscriber: Subscriber
    watches: ConnectionWatches
    client_id: int
    """Of the connection, in this process."""
    address: str = ""
    """The client's."""
    started_ns: int = field(default_factory=monotonic_ns)
    protocol: int = 2
    database: int = 0
    name: bytes = b""
    revision: int = 0
    """Of the last write of this connection."""
    queue: list[CommandCall] | None = None
    """Commands since MULTI; None: no transaction has begun."""
    queue_bytes: int = 0
    has_queue_error: bool = False
    """EXEC must refuse: one of the commands could not be queued."""
    watched: dict[bytes, KeyState] = field(default_factory=dict)
    """As the keys were."""
    has_quit: bool = False
    """The client said QUIT."""
    replies_to_suppress: int = 0
    """So many of the next commands get no answer; ENDLESS: all."""
    login: RedisLogin | None = None
    """None: this node takes requests without tokens."""

    @property
    def user(self) -> str:
        """The name of its token."""
        return "default" if self.login is None or self.login.principal is None else self.login.principal.name

    @property
    def level(self) -> ConsistencyLevel:
        """Of reads."""
        if self.database == 0 or self.watched:
            return LINEARIZABLE
        return (
            STALE
            if self.database == 2 or not self.revision
            else ConsistencyLevel("session", min_revision=self.revision)
        )

    @property
    def single_get_level(self) -> ConsistencyLevel | None:
        """Of a GET that comes alone, if it is answered as on any other connection of this level."""
        is_special = self.queue is not None or self.subscriber.count or self.replies_to_suppress or self.has_quit
        return None if is_special else self.level

    def unsuppressed(self, replies: list[Reply]) -> list[Reply]:
        """Those that the client wants."""
        if self.replies_to_suppress == SUPPRESS_ALL:
            return []
        count, self.replies_to_suppress = self.replies_to_suppress, max(0, self.replies_to_suppress - len(replies))
        return replies[count:]

    def enqueue(self, call: CommandCall, size_bytes: int) -> None:
        """For EXEC. Raises Refusal."""
        assert self.queue is not None, "MULTI comes first"
        self.queue_bytes += size_bytes
        if len(self.queue) == limits.COMMAND_OPERATIONS_MAX or self.queue_bytes > limits.REDIS_REQUEST_BYTES_MAX:
            most = f"{limits.COMMAND_OPERATIONS_MAX} commands and {limits.REDIS_REQUEST_BYTES_MAX} bytes"
            raise CommandError(f"ERR the transaction is too large; it can have {most}")
        self.queue.append(call)

    def end_transaction(self) -> None:
        self.queue = None
        self.queue_bytes = 0
        self.has_queue_error = False
        self.watched.clear()

    def reset(self) -> None:
        """As a new connection has it."""
        self.end_transaction()
        self.subscriber.unsubscribe_all()
        self.watches.end_all()
        self.protocol, self.database, self.name, self.replies_to_suppress = 2, 0, b"", 0
        if self.login is not None:
            self.login.principal = None
