"""Consumers, which read a tape (an append-only sequence of numbered keys) from a stored position
(docs/developing/tapes.md).

The position is the decimal number in the key `consumer/<name>/<prefix>`. The active process holds the lock of the same
name, and each commit is a transaction that compares both the lock and the position.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from typing import Any, Generic, NamedTuple, Self

from vaultdb.client._batching.task_order import starts_when_called, until_awaited
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.reading.ranges import read_range
from vaultdb.client._core.reading.tapes import TapeReader, delete_entries, entry_key
from vaultdb.client._core.requests import (
    Comparison,
    Duration,
    Get,
    KeyRange,
    Operation,
    formatted,
    integer_of,
    key_of,
    prefix_of,
    seconds_of,
)
from vaultdb.client._core.runtime import retry_log
from vaultdb.client._core.runtime.blocks import Uncopyable
from vaultdb.client._core.steps import SleepStep, Steps
from vaultdb.client.base import V
from vaultdb.client.codecs import BYTES
from vaultdb.client.environment import whoami
from vaultdb.client.expressions import Key
from vaultdb.client.locks import Lock, acquire_lock
from vaultdb.client.values import ConsumerStatus, Outcome, TapeEntry
from vaultdb.errors import (
    BadRequest,
    Busy,
    Conflict,
    Forbidden,
    Gap,
    Lost,
    NotANumber,
    Rejected,
    Unavailable,
    Unreadable,
    Untrusted,
    shown,
)
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.runtime.interrupts import is_foreign, is_inside_call

_POSITIONS = "consumer/"
_LOCKS = "lock/"
_CHECK_S = 0.5
"""How often a waiting consumer checks whether it has been closed or has lost its lock."""
_WAIT_S_MIN = 0.001
_TURN_S = 0.01
"""How often `poll` checks whether another thread or task has finished reading."""
_RECONNECT_S_MIN = 1.0
"""The least time for which `poll` tries to reconnect its watch, however short `wait_s` is."""
_READ_S_MIN = 5.0
"""The least time for which `poll` tries to read stored entries, so that an election does not make it fail."""
_POSITION_BYTES_MAX = 32

Through = TapeEntry[Any] | int | None
"""An entry of a tape, its number, or None for the default."""


class _Commit(NamedTuple):
    """A position that is about to be stored."""

    position: int
    through: int | None
    """The first entry that the program has named in this commit, or None if it has named none."""


class _Peeked(NamedTuple):
    """What follows the position `start` of a reader, up to the number `end`: either entries or an error."""

    reader: TapeReader
    start: int
    end: int
    entries: list[TapeEntry[Any]]
    error: Gap | Unreadable | None = None


class BaseConsumer(Uncopyable, Generic[V]):
    """The logic that Consumer and AsyncConsumer share. It does no I/O."""

    _reader: TapeReader

    def __init__(
        self, client: Any, prefix: str, name: str, ttl_s: Duration, wait_s: Duration | None, owner: str | None
    ) -> None:
        if not isinstance(name, str) or not name or "/" in name:
            raise BadRequest(f"a consumer's name must be a non-empty str without a slash, not {name!r}")
        self.prefix = prefix_of(prefix)
        self.name = name
        self.position = 0
        """The number of the last entry that was returned, or reported as missing or unreadable. `commit` stores it."""
        self._client = client
        self._calls: ClientCalls[V] = client._calls
        self._key = key_of(f"{_POSITIONS}{formatted(name)}/{self.prefix}")
        self._lock: Lock = client._new_lease(Lock, ttl_s, None)
        self._lock_options = owner or whoami(), wait_s
        self._stored_revision = 0
        """The revision of the key that stores this consumer's position, or 0 until this process has acquired the
        consumer's lock.
        """
        self._stored_position = 0
        self._done = 0
        """The number up to which entries have been committed, or skipped with `seek`."""
        self._attempted = 0
        """The position of the latest commit. If it is greater than `_done`, that commit has failed."""
        self._has_committed_batch = False
        """Whether a commit without `through` has covered several entries since the last read."""
        self._has_warned_of_batch = False
        self._failing_ns = 0
        """The time spent on failed attempts to read since the last successful one."""
        self._committing = threading.Lock()
        self._retrying: dict[object, int] = {}
        """The position that each call of `transact` is still trying to commit. A later commit would skip its entry."""
        self._is_undecided = False
        """Whether a commit was interrupted or failed with an unknown outcome, after which reading raises Lost. While a
        commit is merely in progress, another thread or task may continue to read.
        """
        self._polling = threading.Lock()
        self._is_closed = False

    def __str__(self) -> str:
        return f"the consumer {self.name!r} of {self.prefix!r}"

    def _activate(self) -> Steps[None]:
        """Acquire the consumer's lock, waiting if necessary, and read its stored position. A missing position is stored
        as 0, so that `consumers` lists the new consumer and its lag.
        """
        # Releases up to 0.7.0 stored the position of an enum member under its name. Starting anew would repeat entries.
        if (earlier := f"{_POSITIONS}{self.name}/{self.prefix}") != self._key:
            with suppress(Forbidden):
                found: Any = (yield from self._calls.read(Get(earlier))).result
                self._key = earlier if found.revision else self._key
        key, revision, position = Key(self._key, codec=BYTES), 0, 0

        def load() -> Steps[None]:
            nonlocal revision, position
            # Reading the last number fails at once if the token or the cluster's version does not allow consuming.
            read = [key.get(), Key(self.prefix).last_number()]
            stored, _ = (yield from self._calls.txn([key.missing], [key.put(b"0"), *read], read, True)).results[-2:]
            revision, position = stored.revision, _checked_position(self._key, stored.value)

        yield from acquire_lock(self._lock, self._calls, self._key, *self._lock_options, self._client._current, load)
        self._move_to(position)
        self._stored_revision, self._stored_position = revision, position

    def _move_to(self, position: int) -> None:
        self._reader = TapeReader(self._calls, self.prefix, position)
        self.position = self._done = self._attempted = position
        self._has_committed_batch = False

    def _seek(self, number: int) -> Steps[None]:
        number = integer_of("the entry number passed to seek must be an integer of at least 1", number, least=1)
        if number > self.position + 1:
            last, _ = yield from self._calls.last_number(self.prefix)
            if number > last + 1:
                raise Conflict(f"cannot seek to entry {number}, because the last entry of {self.prefix!r} is {last}")
        self._check()
        if self._polling.locked() or self._committing.locked():
            raise BadRequest(f"cannot seek while another thread or task is using {self} to read or commit")
        previous = self._reader
        previous.close()
        self._move_to(number - 1)
        self._reader.cluster = previous.cluster

    def _poll(self, limit: int, wait_s: Duration | None) -> Steps[_Peeked | None]:
        """Wait for the next entries, but do not move the position. Return None if there are none."""
        limit = integer_of("limit must be a positive integer", limit, least=1)
        now_ns = self._calls.executor.now_ns
        left_s = float("inf") if wait_s is None else seconds_of("wait_s", wait_s, least="non-negative")
        deadline_ns, is_over = now_ns() + left_s * NS_PER_S, False
        while self._polling.locked():
            if now_ns() >= deadline_ns and self._reader.is_live:
                return None
            if is_inside_call():
                raise BadRequest(f"{self} is being read, and a signal handler cannot wait for that to end")
            yield SleepStep(_TURN_S)
        try:
            with self._polling:
                self._has_committed_batch = False
                while not self._is_closed:
                    self._check()
                    self._lock._user = self._client._current()
                    if (peeked := self._peek(limit)) or is_over:
                        return peeked
                    was_live = self._reader.is_live
                    yield from self._receive((deadline_ns - now_ns()) / NS_PER_S)
                    is_over = was_live and self._reader.is_live and now_ns() >= deadline_ns
                return None
        finally:
            if self._is_closed:
                self._end()

    def _receive(self, left_s: float) -> Steps[None]:
        """Let the reader do its next piece of work, in a call of `poll` that has `left_s` to wait.

        A broken watch or a rate limit raises an error only once it has lasted for the client's timeout, which may take
        several calls. If stored entries cannot be read, the error is raised at once, because an empty result would
        suggest that the consumer has caught up.
        """
        executor, is_live = self._calls.executor, self._reader.is_live
        patience_s = max(self._calls.timeout_s - self._failing_ns / NS_PER_S, _WAIT_S_MIN)
        timeout_s = min(max(left_s, _RECONNECT_S_MIN if is_live else _READ_S_MIN), patience_s)
        since_ns, self._failing_ns = executor.now_ns() - self._failing_ns, 0
        try:
            yield from self._reader.receive(max(min(left_s, _CHECK_S), _WAIT_S_MIN), timeout_s)
        except (Unavailable, Busy) as error:
            if timeout_s == patience_s or isinstance(error, Untrusted) or not (is_live or isinstance(error, Busy)):
                raise
            self._failing_ns = executor.now_ns() - since_ns
            deadline_ns = since_ns + int(self._calls.timeout_s * NS_PER_S)
            executor.retry_log.report(error, since_ns, executor.now_ns(), deadline_ns)

    def _peek(self, limit: int) -> _Peeked | None:
        """Return up to `limit` received entries, stopping before a gap in the numbers or an unreadable value. If the
        very next entry is missing or unreadable, return Gap or Unreadable instead.
        """
        reader, start = self._reader, self.position
        received = reader.entries
        while received and received[0].number <= start:
            received.popleft()
        found: list[TapeEntry[V]] = []
        for number, value, revision in received:
            if len(found) == limit or (found and number > found[-1].number + 1):
                break
            if not found and number > start + 1:
                return _Peeked(reader, start, number - 1, [], Gap(self.prefix, start + 1, number - 1))
            if value is not None:
                key = entry_key(self.prefix, number)
                try:
                    found.append(TapeEntry(number, key, self._calls.decode(key, value), revision))
                except Unreadable as error:
                    if found:
                        break
                    error.number = number
                    return _Peeked(reader, start, number, [], error)
        return _Peeked(reader, start, found[-1].number, found) if found else None

    def _advance(self, peeked: _Peeked) -> bool:
        """Move past what was peeked at, and raise it if it is an error. Return False if another thread was quicker.

        This is the last step of `poll`, and it makes no call, so neither an interrupt nor a thread comes in between.
        """
        if peeked.reader is not self._reader or peeked.start != self.position:
            return False
        self.position = peeked.end
        if peeked.error is not None:
            raise peeked.error
        return True

    def _commit(
        self,
        compare: Iterable[Comparison],
        then: Iterable[Operation] | Operation,
        through: Through = None,
        read: int | None = None,
    ) -> Steps[Outcome]:
        return (yield from self._send_commit(self._prepare_commit(through, read), compare, then, self._calls))

    def _prepare_commit(self, through: Through, read: int | None = None) -> _Commit:
        """Choose the position to store, and log a warning if the program seems to lose entries. The commit counts as
        failed until `_send_commit` has succeeded. `read` is the position at the time of the call, if that was earlier.
        """
        self._check()
        default = self.position if read is None else max(min(read, self.position), self._done)
        position = default if through is None else number_in(self.prefix, through)
        self._check_position(position)
        if self._committing.locked() or any(self._done < other < position for other in self._retrying.copy().values()):
            self._attempted = max(self._attempted, position)
            raise self._concurrent_commit()
        if self._has_committed_batch and not self._has_warned_of_batch:
            self._has_warned_of_batch = True
            retry_log.warn(
                "%s has already committed this whole batch, so a crash would lose the entries that are not processed"
                " yet; use commit(through=entry) to commit one entry at a time",
                self,
            )
        if self._done < self._attempted < position or (through is None and self._done + 1 < self._attempted):
            retry_log.warn(
                "%s failed to commit the entries %d to %d, and this commit moves past them; use seek(%d) to read them"
                " again, or commit(through=%d) if they have been dealt with",
                self, self._done + 1, self._attempted, self._done + 1, self._attempted,
            )  # fmt: skip
        self._attempted = position
        return _Commit(position, None if through is None else position)

    def _check_position(self, position: int, *, must_be_new: bool = False) -> None:
        if position > self.position:
            raise BadRequest(f"cannot commit entry {position}, because {self} has only read up to {self.position}")
        if position < self._done or (must_be_new and 0 < position == self._done == self._stored_position):
            raise BadRequest(
                f"cannot commit entry {position}, because {self} is already at entry {self._done}; nothing was written."
                " Commit each entry once and in order, or use seek() to rewind"
            )

    def _concurrent_commit(self) -> Lost:
        return Lost(
            f"another thread or task is committing {self}; nothing was committed. Wait for each commit before you"
            " start the next, and call consume() again to resume from the stored position"
        )

    def _send_commit(
        self,
        commit: _Commit,
        compare: Iterable[Comparison],
        then: Iterable[Operation] | Operation,
        calls: ClientCalls[Any],
    ) -> Steps[Outcome]:
        """Store the position and execute `then` if every comparison holds. This may be repeated until it succeeds."""
        key, operations = Key(self._key, codec=BYTES), self._calls.listed(then)
        if self._committing.locked():
            raise self._concurrent_commit()
        with self._committing:
            # Another commit, or `seek`, may have moved the consumer since this commit was prepared.
            self._check()
            self._check_position(commit.position)
            if commit.through is not None:
                self._check_position(commit.through, must_be_new=bool(operations))
            # The program's own comparisons and operations come first, so that errors name their positions.
            compare = [*compare, self._lock.held, key.revision == self._stored_revision]
            then = [*operations, key.put(b"%d" % commit.position)]
            try:
                outcome = yield from calls.txn(compare, then, [Key(self._lock.key, codec=BYTES).get(), key.get()], True)
                return self._on_commit(commit, outcome)
            except Unreadable as error:
                error.result = self._on_commit(commit, error.result)
                raise
            except BaseException as error:
                self._is_undecided = not isinstance(error, Rejected) or is_foreign(error)
                raise

    def _on_commit(self, commit: _Commit, outcome: Outcome) -> Outcome:
        """Return the outcome of a commit's transaction, without the results of the operations that the consumer added.
        Raises Lost if the consumer has lost its lock or someone else has changed its position.
        """
        if outcome:
            self._has_committed_batch = commit.through is None and self._done + 1 < commit.position == self.position
            self._stored_revision, self._done = outcome.revision, commit.position
            self._stored_position = commit.position
            return Outcome(True, outcome.results[:-1], outcome.revision)
        lock, stored = outcome.results
        if lock.revision != self._lock.token:
            raise Lost(f"{self} has lost its lock and is no longer active; nothing was committed")
        if stored.revision != self._stored_revision:
            raise Lost(f"another client has changed the position of {self}; nothing was committed")
        return Outcome(False, [], outcome.revision)

    def _check(self) -> None:
        if self._is_undecided:
            raise Lost(
                f"{self} cannot continue, because the outcome of its last commit is unknown; call consume() again to"
                " resume from the stored position"
            )
        if not self._stored_revision or not self._lock.is_held:
            raise Lost(f"{self} is no longer active, because it does not hold its lock; call consume() again to resume")
        if self._reader.cluster.is_replaced:
            raise Lost(
                f"{self} cannot continue, because the cluster has been replaced, for example by a restore; call"
                " consume() again to resume from the stored position"
            )

    def _end(self) -> None:
        """Stop reading entries, and close the watch connection. If another thread or task is waiting for entries,
        closing the connection is left to that thread or task.
        """
        self._is_closed = True
        if self._stored_revision and not self._polling.locked():
            self._reader.close()


class Consumer(BaseConsumer[V]):
    """The iterator and context manager that `consume` returns.

    Reading raises Gap once for each run of entries that were deleted before they could be read, and Unreadable once for
    each value that the codec cannot read. You can continue after both, but after Lost you must start a new consumer.
    """

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._held = ExitStack()
        self._block = contextmanager(self._client._keep_alive)(self._lock, self._activate(), "consume")
        """Kept here too, because an interrupted ExitStack would leave it to the garbage collector."""
        try:
            self._held.enter_context(self._block)
        except BaseException as error:
            self._lock._abandon(error)
            raise

    def poll(self, limit: int = 1_000, *, wait_s: Duration | None = None) -> list[TapeEntry[V]]:
        """Return up to `limit` of the next entries, as soon as there is one. The list is empty if none arrived
        within `wait_s`, or if the consumer is closed.

        Raises Unavailable if stored entries cannot be read within `wait_s` or 5 s, whichever is longer, or if no node
        has been reachable for the client's timeout.
        """
        while peeked := self._client._call(self._poll(limit, wait_s), "poll"):
            if self._advance(peeked):
                entries: list[TapeEntry[V]] = peeked.entries
                return entries
        return []

    def commit(
        self, *compare: Comparison, then: Iterable[Operation] | Operation = (), through: Through = None
    ) -> Outcome:
        """Store the position and execute `then` in one transaction, if every comparison holds.

        `through` is the last entry that has been processed, or its number. The default is the last entry that was
        returned. A failed commit does not rewind the consumer; use `seek` for that. Raises BadRequest if `then` would
        be executed for an entry that is already committed.

        Raises Lost, and changes nothing, if another process has taken over. After Undecided, reads, seeks and commits
        raise Lost, because only a new consumer can find out where to continue.
        """
        outcome: Outcome = self._client._call(self._commit(compare, then, through), "commit")
        return outcome

    def seek(self, number: int) -> None:
        """Continue reading at the entry with this number. The stored position changes only with the next commit."""
        self._client._call(self._seek(number), "seek")

    def close(self) -> None:
        """Let another process take over. This does not commit, and may be called from another thread."""
        try:
            self._end()
            self._held.close()
        except BaseException as error:
            self._lock._abandon(error)
            raise

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> TapeEntry[V]:
        for entry in self.poll(1):
            return entry
        raise StopIteration

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncConsumer(BaseConsumer[V]):
    """The asyncio version of Consumer. It becomes active on entering `async with`, or else when it is first used."""

    def __init__(self, *arguments: Any) -> None:
        import asyncio  # Programs with a blocking client do not load it.

        super().__init__(*arguments)
        self._held = AsyncExitStack()
        self._activating = asyncio.Lock()

    async def poll(self, limit: int = 1_000, *, wait_s: Duration | None = None) -> list[TapeEntry[V]]:
        """Return up to `limit` of the next entries, as soon as there is one, or none after `wait_s`."""
        await self.__aenter__()
        while peeked := await self._client._call(self._poll(limit, wait_s), "poll"):
            if self._advance(peeked):
                entries: list[TapeEntry[V]] = peeked.entries
                return entries
        return []

    @starts_when_called
    async def commit(
        self, *compare: Comparison, then: Iterable[Operation] | Operation = (), through: Through = None
    ) -> Outcome:
        """Store the position and execute `then` in one transaction, if every comparison holds. Raises Lost.

        The position is taken when you call this method, even if the commit runs later in another task.
        """
        read, then = self.position, self._calls.listed(then)
        await until_awaited()
        await self.__aenter__()
        outcome: Outcome = await self._client._call(self._commit(compare, then, through, read), "commit")
        return outcome

    async def seek(self, number: int) -> None:
        """Continue reading at the entry with this number. The stored position changes only with the next commit."""
        await self.__aenter__()
        await self._client._call(self._seek(number), "seek")

    async def close(self) -> None:
        """Let another process take over. This does not commit, and may be called from another task."""
        self._end()
        await self._held.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> TapeEntry[V]:
        for entry in await self.poll(1):
            return entry
        raise StopAsyncIteration

    async def __aenter__(self) -> Self:
        async with self._activating:
            if not self._stored_revision and not self._is_closed:
                await self._held.enter_async_context(self._client._keep_alive(self._lock, self._activate(), "consume"))
                if self._is_closed:  # by another task, while this one waited for the lock
                    await self.close()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def list_consumers(calls: ClientCalls[Any], prefix: str | None) -> Steps[list[ConsumerStatus]]:
    """Return the consumers of the tape (a sequence of numbered keys) under `prefix`, or of all tapes, sorted by prefix
    and name.
    """
    wanted = None if prefix is None else prefix_of(prefix)
    _, positions = yield from read_range(calls.executor, KeyRange(_POSITIONS), calls.timeout_s)
    _, locks = yield from read_range(calls.executor, KeyRange(_LOCKS + _POSITIONS), calls.timeout_s)
    owners = {key.removeprefix(_LOCKS): owner.decode(errors="replace") for key, owner, _ in locks}
    last_numbers: dict[str, int] = {}
    found = []
    for key, value, _ in positions:
        name, _, tape = key.removeprefix(_POSITIONS).partition("/")
        position = _parse_position(value)
        if tape and wanted in (None, tape) and position is not None:
            if tape not in last_numbers:
                last_numbers[tape], _ = yield from calls.last_number(tape)
            found.append(ConsumerStatus(tape, name, position, last_numbers[tape], owners.get(key)))
    return sorted(found)


def trim(calls: ClientCalls[Any], prefix: str, through: Through, force: bool) -> Steps[int]:
    """Delete the old entries of a tape as `Client.trim` describes, and return how many there were."""
    prefix = prefix_of(prefix)
    bounds = [] if through is None else [number_in(prefix, through)]
    if force and not bounds:
        raise BadRequest("the `force` option also requires `through`, the number of the last entry to delete")
    last, _ = yield from calls.last_number(prefix)
    if not force:
        try:
            _, rows = yield from read_range(calls.executor, KeyRange(_POSITIONS), calls.timeout_s)
        except Forbidden as error:
            raise Forbidden(
                "cannot trim the tape, because this token lacks permission to read the consumer positions (the keys "
                f"under {_POSITIONS})"
            ) from error
        positions = [_checked_position(key, value) for key, value, _ in rows if key.split("/", 2)[2:] == [prefix]]
        if not positions:
            raise Conflict(
                f"the tape {prefix!r} has no consumers, so nothing was deleted; to trim it anyway, use the options"
                " `through` and `force`"
            )
        # An imported tape has no counter, so its numbers would be reused if its newest entry were deleted.
        bounds += [*positions, last - 1]
    return (yield from delete_entries(calls, prefix, min(last, *bounds)))


def number_in(prefix: str, through: TapeEntry[Any] | int) -> int:
    """Return the number that a `through` argument stands for. Raises BadRequest."""
    if not isinstance(through, TapeEntry):
        return integer_of("`through` must be a tape entry or an entry number", through, least=0)
    if through.key != entry_key(prefix, through.number):
        raise BadRequest(f"{through.key!r} is not an entry of the tape {prefix!r}")
    return through.number


def _checked_position(key: str, value: bytes) -> int:
    if (position := _parse_position(value)) is None:
        raise NotANumber(f"the consumer position stored in {key!r} is {shown(value)}, which is not an entry number")
    return position


def _parse_position(value: bytes) -> int | None:
    """Parse the value that stores a consumer's position, or return None if it is not a number. The value may have been
    written by hand, with a line break.
    """
    return int(value) if len(value) <= _POSITION_BYTES_MAX and value.strip().isdigit() else None
