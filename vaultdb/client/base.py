"""The base classes of the two clients and of their scan and watch iterators."""

from __future__ import annotations

import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Self
from weakref import WeakValueDictionary

from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.reading.ranges import Paginator, ResumingWatcher
from vaultdb.client._core.requests import Duration, GetMany, RawEvent, Read, SingleRequest, seconds_of
from vaultdb.client._core.runtime.background import BackgroundRunner
from vaultdb.client._core.runtime.blocks import Uncopyable
from vaultdb.client._core.sending.executor import RequestExecutor
from vaultdb.client._core.steps import Steps, WaitStep
from vaultdb.client._core.transactions import scopes
from vaultdb.client._transport.blocking_connections import BlockingConnectionPool
from vaultdb.client._unclosed import SessionOwner
from vaultdb.client.codecs import BYTES, Codec
from vaultdb.client.environment import CertFiles, FilePath, nodes_or_default
from vaultdb.client.locks import L, OnLost
from vaultdb.client.values import Event, ExistingEntry
from vaultdb.errors import BadRequest, Unreadable
from vaultdb.net.tokens import TokenSource
from vaultdb.runtime.interrupts import raise_if_foreign

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    V = TypeVar("V", default=bytes)
else:
    from typing import TypeVar

    V = TypeVar("V")
T = TypeVar("T")

_SHARED = "another thread or task is reading from this iterator; give each its own, or use a queue"
_default_clients: WeakValueDictionary[int, BaseClient[Any]] = WeakValueDictionary()
"""The clients that were created without an address, by their `id`."""


class BaseClient(Generic[V]):
    """Holds the options and connections of a client.

    A client can be pickled and sent to another process, where it opens its own connections and sessions. The pickled
    bytes contain its token.
    """

    _Pool: Any
    _Batcher: Any
    _execute: Any
    _current: Callable[[], object]
    """Returns the current thread or task."""

    def __init__(
        self,
        nodes: str | Sequence[str] | None = None,
        *,
        codec: Codec[V] = BYTES,  # type: ignore[assignment]
        read: Read = "linearizable",
        timeout_s: Duration = 30.0,
        token: str | None = None,
        token_file: FilePath | None = None,
        cacert: FilePath | None = None,
        cert: CertFiles | None = None,
        joint_puts: bool = False,
        tracing: object = False,
    ) -> None:
        """Create a client. Nothing is sent until the first call.

        `nodes` is "host:port,host,…", with any or all nodes of the cluster. The default is the variable VAULTDB_NODES,
        or else the nodes that `vaultdb start` starts.

        `codec` is the type of the values: BYTES, TEXT, JSON, MSGPACK, DECIMAL, DECIMAL_JSON or your own Codec. `read`
        is the consistency level of reads. `timeout_s` applies to each call, including all its retries. `token` defaults
        to the contents of `token_file`, to the variable VAULTDB_TOKEN, or to the file that VAULTDB_TOKEN_FILE names. A
        file is read again when a node rejects its token.

        `cacert` is a PEM file with the certificate authorities to trust; the default is the variable VAULTDB_CACERT. It
        turns TLS on. So does "https://host:port", which without `cacert` uses the system's authorities. `cert` is the
        client certificate: one file that also contains the key, or a pair of files. The default is VAULTDB_CERT.

        With `joint_puts`, concurrent plain puts may be merged into one transaction, with one revision and one watch
        event. That is several times faster. `tracing` is True or an OpenTelemetry TracerProvider.
        """
        login = token if isinstance(token, TokenSource) else TokenSource(token, file=token_file)
        connection_args = (*nodes_or_default(nodes, cacert, cert), login, joint_puts)
        self.__setstate__((connection_args, (codec, read, timeout_s)))
        if tracing:
            self._calls.executor.observer.start_tracing(tracing)
        if nodes is None:
            _default_clients[id(self)] = self

    def __getstate__(self) -> tuple[Any, ...]:
        calls = self._calls
        state = self._connection_args, (calls.codec, calls.read_level, calls.timeout_s)
        return (*state, True) if calls.executor.observer.is_tracing else state  # A provider cannot be pickled.

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        self._connection_args, options, *tracing = state
        addresses, trust, login, joint_puts = self._connection_args
        self._session_owner = SessionOwner(addresses, trust, login)
        executor = self._session_owner.executor
        if tracing:
            executor.observer.start_tracing(True)
        self._calls: ClientCalls[V] = ClientCalls(executor, *options)
        self._transport = self._Pool(trust, login)
        self._batcher = self._Batcher(executor, self._transport, joint_puts=joint_puts)

    def _with_options(self, codec: Codec[Any] | None, read: Read | None, timeout_s: Duration | None) -> Self:
        """Return a client with different options that shares this client's connections."""
        other, calls = object.__new__(type(self)), self._calls
        other.__dict__ |= self.__dict__
        timeout_s = calls.timeout_s if timeout_s is None else timeout_s
        other._calls = ClientCalls(calls.executor, codec or calls.codec, read or calls.read_level, timeout_s)
        if id(self) in _default_clients:
            _default_clients[id(other)] = other
        return other

    def _background_pool(self) -> BlockingConnectionPool:
        """Return separate connections, for a thread that works independently of any call or event loop."""
        return BlockingConnectionPool(self._transport._trust, self._transport._login)

    def _new_lease(self, kind: type[L], ttl_s: Duration, on_lost: OnLost | None) -> L:
        """Return a lease that has not been granted yet, so that it has an owner before anything is sent."""
        lease = kind(self._calls.executor, "", 0, 0, on_lost)
        lease.ttl_s, lease._client = seconds_of("ttl_s", ttl_s), self
        return lease

    def _submit(self, request: SingleRequest) -> Any:
        """Send a request, possibly batched with others, and return its result. For AsyncClient, that is an
        awaitable.
        """
        scopes.warn_if_inside(executor := self._calls.executor)
        if executor.observer.is_tracing:
            name = "get" if type(request) is GetMany else type(request).__name__.lower()
            return self._execute(executor.observer.call(name, self._submission(request)))
        return self._batcher.submit(request, self._calls.timeout_s)

    def _submission(self, request: SingleRequest) -> Steps[Any]:
        return (yield WaitStep(partial(self._batcher.submit, request), self._calls.timeout_s))


@contextmanager
def redirect_default_clients(address: str) -> Iterator[None]:
    """Connect the existing clients that were created without an address to `address`, until the block ends. The test
    fixtures use this, so that a client that was created on import does not write to a real cluster.
    """
    originals: list[tuple[BaseClient[Any], dict[str, Any]]] = []
    replacements: dict[RequestExecutor, BaseClient[Any]] = {}
    try:
        for client in _default_clients.copy().values():
            (_, _, *others), options, *_ = BaseClient.__getstate__(client)
            executor = client._calls.executor
            if executor not in replacements:  # Clients from `using` keep sharing the order of their writes.
                replacements[executor] = object.__new__(type(client))
                replacements[executor].__setstate__(((*nodes_or_default(address), *others), options))
                vars(replacements[executor]._calls.executor.observer).update(vars(executor.observer))
            attributes = vars(replacements[executor]._with_options(*options))
            originals.append((client, {name: getattr(client, name) for name in attributes}))
            vars(client).update(attributes)
        yield
    finally:
        for client, attributes in originals:
            vars(client).update(attributes)


def exclusive(lock: threading.Lock) -> threading.Lock:
    """Return an iterator's lock for a `with` statement. Raises BadRequest if it is taken."""
    if lock.locked():
        raise BadRequest(_SHARED)
    return lock


def take_first(items: deque[Any], decode: Callable[[Any], T]) -> T:
    """Remove, decode and return the first of an iterator's items. After an interrupt, the item is still there."""
    if not items:
        raise BadRequest(_SHARED)
    item = items[0]
    del items[0]
    try:
        return decode(item)
    except Unreadable:
        raise
    except BaseException:
        items.appendleft(item)
        raise


class BaseScanIterator(Uncopyable, Generic[V]):
    """Iterates over the entries of a scan. Raises CursorExpired if the node that serves it fails, or after an hour;
    start a new scan then.
    """

    def __init__(self, client: Any, pages: Paginator) -> None:
        self._client = client
        self._reading = threading.Lock()
        self._pages = pages
        self._rows: deque[tuple[str, bytes, int]] = deque()
        self._stop_keeper: Callable[[], object] | None = None

    @property
    def revision(self) -> int:
        """The revision at which the range is read. It is available after the first entry."""
        return self._pages.revision

    def _fetch(self) -> Steps[None]:
        """Fetch the next page, and keep its cursor alive until the scan ends or this iterator is dropped.

        AsyncClient uses a thread too, because a loop over the entries need not yield to the event loop.
        """
        with exclusive(self._reading):
            while not self._rows and not self._pages.is_exhausted:
                self._rows += (yield from self._pages.next()).rows
        if self._stop_keeper is None and self._pages.has_cursor:
            pool = self._client._background_pool()
            keeper = BackgroundRunner(_keep_cursor(self._pages, pool), pool, "vaultdb keeps a cursor")
            self._stop_keeper = weakref.finalize(self, keeper.stop)
            try:
                keeper.start()
            except RuntimeError as error:  # No more threads are available, or the program is ending.
                raise_if_foreign(error)
        elif self._stop_keeper is not None and self._pages.is_exhausted:
            self._stop_keeper()

    def _decode(self, row: tuple[str, bytes, int]) -> ExistingEntry[V]:
        entry: ExistingEntry[V] = self._client._calls.row(self._pages, *row)
        return entry


def _keep_cursor(pages: Paginator, pool: BlockingConnectionPool) -> Steps[None]:
    with closing(pool):
        yield from pages.keep_cursor()


class BaseWatchIterator(Uncopyable, Generic[V]):
    """Iterates over the events of a watch.

    Raises Unreadable once for each value that the codec cannot read. The iteration can be continued after that, and the
    next event has the other changes of the same revision.
    """

    def __init__(self, client: Any, watcher: ResumingWatcher) -> None:
        self._client = client
        self._reading = threading.Lock()
        self._watcher = watcher
        self._received: deque[RawEvent] = deque()
        self._decoded: deque[Event[V] | Unreadable] = deque()

    def close(self) -> None:
        """End the watch. This may be called from another thread or task."""
        self._watcher.end()

    def _needs_events(self) -> bool:
        """Decode the next event with changes, unless one is ready. Return whether more have to be received first."""
        while self._received and not self._decoded:
            event: Event[V] = self._client._calls.event(self._received[0])
            for error in (errors := event.unreadable.values()):
                error.revision = event.revision
            self._decoded += [*errors, event] if event.changes else errors
            del self._received[0]
        return not self._decoded and not self._watcher.is_ended

    def _next(self, end: type[Exception]) -> Event[V]:
        if not self._decoded and self._watcher.is_ended:
            raise end
        return take_first(self._decoded, _raise_unreadable)


def _raise_unreadable(item: Event[V] | Unreadable) -> Event[V]:
    if isinstance(item, Unreadable):
        raise item
    return item
