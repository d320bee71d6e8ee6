"""The part that both clients share: their options, and connections that several objects can use."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, Generic, Self

from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.executor import RequestExecutor
from vaultdb.client._core.ranges import Paginator, ResumingWatcher
from vaultdb.client._core.requests import RawEvent, Read, SingleRequest
from vaultdb.client.codecs import BYTES, Codec
from vaultdb.client.environment import CertFiles, nodes_or_default
from vaultdb.client.values import Entry, Event
from vaultdb.errors import Unreadable
from vaultdb.net.tokens import TokenSource

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    V = TypeVar("V", default=bytes)
else:
    from typing import TypeVar

    V = TypeVar("V")


class BaseClient(Generic[V]):
    """A client can be pickled, for a process that is not a fork of this one. There it has connections and sessions of
    its own. The pickled bytes contain its token.
    """

    _Pool: Any
    _Batcher: Any

    def __init__(
        self,
        nodes: str | Sequence[str] | None = None,
        *,
        codec: Codec[V] = BYTES,  # type: ignore[assignment]
        read: Read = "linearizable",
        timeout_s: float = 30.0,
        token: str | None = None,
        cacert: str | None = None,
        cert: CertFiles | None = None,
        joint_puts: bool = False,
    ) -> None:
        """`nodes` is "host:port,host,…", with any or all nodes of the cluster. The default is the variable
        VAULTDB_NODES, or else the nodes that `vaultdb start` starts. Nothing is sent yet.

        `codec` is the type of the values: BYTES, TEXT, JSON or MSGPACK. `read` is the guarantee for reads. `timeout_s`
        applies to each call, including all its tries. `token` defaults to the variable VAULTDB_TOKEN, or to the
        contents of the file that VAULTDB_TOKEN_FILE names.

        `cacert` is a PEM file with the authorities to trust. The default is the variable VAULTDB_CACERT. It turns TLS
        on. So does "https://host:port", which without `cacert` uses the authorities that this machine trusts. `cert` is
        a certificate of this program: one file that also has its key, or a file for each. The default is VAULTDB_CERT.

        With `joint_puts`, plain puts that are made at the same time may become one step, with one revision and one
        event for watches. That is several times faster.
        """
        connection_args = (*nodes_or_default(nodes, cacert, cert), TokenSource(token), joint_puts)
        self.__setstate__((connection_args, (codec, read, timeout_s)))

    def __getstate__(self) -> tuple[Any, Any]:
        calls = self._calls
        return self._connection_args, (calls.codec, calls.read_level, calls.timeout_s)

    def __setstate__(self, state: tuple[Any, Any]) -> None:
        self._connection_args, options = state
        addresses, trust, login, joint_puts = self._connection_args
        core = RequestExecutor(addresses, login=login)
        self._calls: ClientCalls[V] = ClientCalls(core, *options)
        self._transport = self._Pool(trust, login)
        self._batcher = self._Batcher(core, self._transport, joint_puts=joint_puts)

    def _with_options(self, codec: Codec[Any] | None, read: Read | None, timeout_s: float | None) -> Self:
        """A client with other options and the same connections."""
        other, calls = object.__new__(type(self)), self._calls
        other.__dict__ |= self.__dict__
        timeout_s = calls.timeout_s if timeout_s is None else timeout_s
        other._calls = ClientCalls(calls.core, codec or calls.codec, read or calls.read_level, timeout_s)
        return other

    def _submit(self, request: SingleRequest) -> Any:
        """Send one request, perhaps together with others, and return the node's result or an awaitable of it."""
        return self._batcher.join(request, self._calls.timeout_s)


class BaseScanIterator(Generic[V]):
    """Iterates over entries. Raises CursorExpired if the node that holds the state is gone; then begin a new scan."""

    def __init__(self, client: Any, pages: Paginator) -> None:
        self._client = client
        self._pages = pages
        self._rows: Iterator[tuple[str, bytes, int]] = iter(())

    @property
    def revision(self) -> int:
        """The revision of the state that is read. It is available after the first entry."""
        return self._pages.revision

    def _next(self) -> Entry[V] | None:
        """The next entry of the last page, or None after its end."""
        for key, value, revision in self._rows:
            entry: Entry[V] = self._client._calls.row(self._pages, key, value, revision)
            return entry
        return None


class BaseWatchIterator(Generic[V]):
    """Iterates over the events of a watch.

    Raises Unreadable once for each value that the codec cannot read. The iteration can be continued after that, and the
    next event has the other changes of the same revision.
    """

    def __init__(self, client: Any, watcher: ResumingWatcher) -> None:
        self._client = client
        self._watcher = watcher
        self._received: deque[RawEvent] = deque()
        self._decoded: deque[Event[V] | Unreadable] = deque()

    def close(self) -> None:
        """End the watch. This may be called from another thread or task."""
        self._watcher.end()

    def _next(self) -> Event[V] | None:
        """The next of the events that were received, or None after the last."""
        if self._received and not self._decoded:
            event: Event[V] = self._client._calls.event(self._received[0])
            self._received.popleft()  # Only now, so that an interruption of the codec loses no event.
            if not event.unreadable:
                return event
            for error in event.unreadable.values():
                error.revision = event.revision
                self._decoded.append(error)
            if event.changes:
                self._decoded.append(event)
        if not self._decoded:
            return None
        if isinstance(first := self._decoded.popleft(), Unreadable):
            raise first
        return first
