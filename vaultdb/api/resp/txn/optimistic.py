"""Optimistic execution of transactions that must read before they write.

An attempt reads the keys, executes the commands on a buffer, and commits the changes on condition that no key has
changed meanwhile. After a conflict, the transaction is retried.

Attempts that begin at the same moment form a *round* and share their messages: one read fetches all keys, one message
passes all scripts to the script process, and one command commits all attempts whose keys are disjoint (commits.py).

A script that reads an undeclared key runs again with that key. If that happens several times, the script is explored
(lua/executor.py), so that the number of runs does not grow with the number of keys.

An attempt that has to wait for pages or for time (execution.py), or to stage its changes, leaves its round. If a page
has been replaced meanwhile, the attempt starts again, and finally reads from a view that no writer can disturb.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Coroutine, Iterable, Sequence
from contextlib import closing, suppress
from typing import Any

from vaultdb import limits
from vaultdb.api.gateway.ipc.batcher import TickBatcher
from vaultdb.api.model.levels import LINEARIZABLE, STALE, ConsistencyLevel
from vaultdb.api.model.node import KeyAccess, read_parts
from vaultdb.api.model.results import ReadValues, Versioned
from vaultdb.api.resp.databases import warn_if_shared
from vaultdb.api.resp.key_listing import matching_keys
from vaultdb.api.resp.lua.jobs import ExploredKeys, JobDone, JobOutcome, JobRefused, MissingData, ScriptJob
from vaultdb.api.resp.lua.process_client import ScriptProcess
from vaultdb.api.resp.lua.script_store import ScriptStore
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.api.resp.replies import CommandError, Reply
from vaultdb.api.resp.txn.attempt import (
    RedisTxn,
    TxnAttempt,
    TxnCallback,
    TxnResult,
    validation_command,
)
from vaultdb.api.resp.txn.buffer import is_consistent_snapshot, state_of
from vaultdb.api.resp.txn.commits import ATTEMPTS_MAX, TRY_AGAIN, Committer
from vaultdb.api.resp.txn.execution import CollectionChanged, Execution
from vaultdb.api.resp.txn.staging import needs_staging, stage
from vaultdb.kv import effects
from vaultdb.kv.commands import Txn
from vaultdb.kv.store import stored_bytes

_RESTARTS_BEFORE_VIEW = 2
_RUNS_PER_EXPLORATION = 5
"""If a script keeps using keys that were not read in advance, every this many reruns one is made a trial run, which
fetches keys on demand and so finds all of them. The other reruns abort at the first missing key, but they are batched
with other transactions, so they are cheaper for scripts that lack only a few keys.
"""
_RUNS_BEFORE_WAITING = 20
"""Only one script at a time can have a trial run, which finds all the keys that the script uses. While another script
has one, a script is simply rerun with the missing keys found so far. After this many reruns, it waits for its own trial
run instead.
"""
_TOO_LARGE = f"ERR the values together exceed the limit of {limits.REDIS_ANSWER_BYTES_MAX} bytes; request fewer keys"


class OptimisticExecutor:
    """Runs optimistic transactions, and retries them until they commit or fail. Those that begin at the same moment
    share their reads and commits.
    """

    def __init__(self, broker: PubSubBroker, script_store: ScriptStore, script_process: ScriptProcess) -> None:
        self._broker = broker
        self._script_store = script_store
        self._script_process = script_process
        self._batcher: TickBatcher | None = None
        self._next_round: list[TxnAttempt] = []
        self._commits = Committer(self._schedule)
        self._explorations = 0
        """The number of scripts that are in a trial run or waiting for one. A trial run finds all the keys that a
        script uses.
        """
        self._tasks: set[asyncio.Task[None]] = set()

    def begin(self, transaction: RedisTxn, callback: TxnCallback) -> None:
        """Begin a transaction together with the others that arrive at the same moment. `callback` gets its result or
        error.
        """
        self._schedule(TxnAttempt(transaction, callback))

    def _schedule(self, attempt: TxnAttempt) -> None:
        """Add an attempt to the next round, the group of attempts that read their keys and commit together."""
        if self._batcher is None:
            self._batcher = TickBatcher(asyncio.get_running_loop(), self._begin_round)
        self._next_round.append(attempt)
        self._batcher.schedule()

    def _begin_round(self) -> None:
        scheduled, self._next_round = self._next_round, []
        groups: defaultdict[Any, list[TxnAttempt]] = defaultdict(list)
        for attempt in scheduled:
            separate_id = attempt.reads_alone and id(attempt)
            groups[id(attempt.transaction.node), attempt.read_level, attempt.is_script, separate_id].append(attempt)
        for attempts in groups.values():
            self._spawn(self._run_round(attempts))

    async def _run_round(self, attempts: list[TxnAttempt]) -> None:
        """Read the keys of all these transaction attempts, execute the attempts, and propose their commits. The
        attempts must have the same `Node` object and the same consistency level.
        """
        if self._broker.pending_subscriptions:
            await self._broker.wait_for_subscriptions()
        node, read_level, is_script = attempts[0].transaction.node, attempts[0].read_level, attempts[0].is_script
        if is_script:
            attempts = [attempt for attempt in attempts if attempt.requests or await self._resolve_scripts(attempt)]
        try:
            parts = await read_all(node, [key for attempt in attempts for key in attempt.keys], read_level)
        except Exception as error:  # noqa: BLE001  it is passed to the client
            for attempt in attempts:
                if len(attempts) == 1:
                    attempt.callback(error)
                else:
                    attempt.reads_alone = True
                    self._schedule(attempt)
            return
        found = iter([one for part in parts for one in part.found])
        attempts = [attempt for attempt in attempts if not self._store_values(attempt, found, parts)]
        self._commits.propose()
        alone = [one for one in attempts if (is_script or one.restarts >= _RESTARTS_BEFORE_VIEW) and one.has_pages]
        for attempt in alone:
            attempts.remove(attempt)
            self._spawn(self._await_outcome(attempt, self._execute_alone(attempt), parts))
        if is_script and attempts:
            outcomes: Sequence[JobOutcome | None] = await self._script_process.execute([*map(self._job, attempts)])
        else:
            outcomes = [None] * len(attempts)
        for attempt, outcome in zip(attempts, outcomes, strict=True):
            try:
                started = outcome or Execution(attempt).start(self._count_subscribers)
                if isinstance(started, tuple):
                    self._handle_outcome(attempt, started, parts)
                else:
                    self._spawn(self._await_outcome(attempt, started, parts))
            except Exception as error:  # noqa: BLE001  one client's bug must not hold up the others
                attempt.callback(error)
        self._commits.propose()

    async def _await_outcome(
        self, attempt: TxnAttempt, outcome: Awaitable[JobOutcome], parts: list[ReadValues]
    ) -> None:
        """Continue an attempt that has left its round."""
        try:
            self._handle_outcome(attempt, await outcome, parts)
        except CollectionChanged:
            self._restart(attempt)
        except Exception as error:  # noqa: BLE001  it is passed to the client
            attempt.callback(error)
        self._commits.propose()

    async def _execute_alone(self, attempt: TxnAttempt) -> JobOutcome:
        """Execute an attempt that needs a view, or whose scripts may wait for pages."""
        execution = Execution(attempt)

        async def fetch(missing: MissingData) -> ScriptJob:
            return job._replace(requests=[], found={}, listed={}, pages=await execution.fetch(missing.pages))

        with closing(execution.reader) as reader:
            if attempt.restarts >= _RESTARTS_BEFORE_VIEW:
                attempt.found = dict(zip(attempt.found, await reader.open_view(attempt.read_level), strict=True))
                if _has_watched_change(attempt):
                    raise CollectionChanged
            if attempt.is_script:
                job = self._job(attempt)
                return await self._script_process.execute_alone(job, fetch)
            started = execution.start(self._count_subscribers)
            return started if isinstance(started, tuple) else await started

    def _restart(self, attempt: TxnAttempt) -> None:
        """Execute an attempt again, because a collection has changed before its commit was proposed."""
        attempt.restarts += 1
        transaction = attempt.transaction
        if attempt.restarts > ATTEMPTS_MAX:
            attempt.callback(CommandError(f"{TRY_AGAIN} other writes kept changing the keys; nothing was changed"))
        elif transaction.writes:
            self._commits.retry(attempt)
        else:
            attempt.read_level = transaction.level
            attempt.reset()
            self._schedule(attempt)

    def _store_values(self, attempt: TxnAttempt, values: Iterable[Versioned | None], parts: list[ReadValues]) -> bool:
        """Store the values that were read for a transaction attempt. Return True if the attempt need not be executed:
        either a key named in WATCH has changed, or the values are the same as those from which the attempt has already
        computed its replies.
        """
        before, attempt.found = attempt.found, dict(zip(attempt.keys, values, strict=False))
        if attempt.transaction.watched and _has_watched_change(attempt):
            attempt.callback(TxnResult(None))
            return True
        if attempt.replies is None or any(state_of(before[key]) != state_of(attempt.found[key]) for key in before):
            attempt.replies = None  # they were computed from older values
            return False
        self._handle_outcome(attempt, JobDone(attempt.replies, None), parts)
        return True

    def _handle_outcome(self, attempt: TxnAttempt, outcome: JobOutcome, parts: list[ReadValues]) -> None:
        """Continue after an attempt was executed: fail, fetch missing data, commit, or reply. `parts` are the results
        of the reads that fetched its keys.
        """
        assert not isinstance(outcome, ExploredKeys), "internal error: a transaction returned keys instead of a result"
        if isinstance(outcome, JobDone) and outcome.collection_bytes and outcome.command is not None:
            _charge_script(attempt, outcome.command, outcome.collection_bytes)
            warn_if_shared(attempt.transaction.calls[0].database)
        if isinstance(outcome, JobRefused):
            attempt.callback(CommandError(outcome.reason))
        elif isinstance(outcome, MissingData):
            self._spawn(self._fetch_and_rerun(attempt, outcome))
        elif outcome.command is not None and needs_staging(outcome.command):
            self._spawn(self._await_outcome(attempt, _staged(attempt, outcome.replies, outcome.command), parts))
        elif outcome.command is not None or attempt.transaction.idempotency_key is not None:
            self._commits.add(attempt, outcome.replies, outcome.command or validation_command(attempt))
        elif attempt.read_level is not attempt.transaction.level:
            attempt.read_level, attempt.replies = attempt.transaction.level, outcome.replies
            self._schedule(attempt)
        elif attempt.read_level is not LINEARIZABLE or is_consistent_snapshot(parts):
            attempt.callback(TxnResult(outcome.replies))
        else:  # the values may come from different instants, so validate them through the log
            self._commits.add(attempt, outcome.replies, validation_command(attempt))

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = asyncio.ensure_future(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _count_subscribers(self, channel: bytes) -> int:
        return len(self._broker.matches(channel))

    # Scripts, and other transactions that turn out to need more data.

    async def _resolve_scripts(self, attempt: TxnAttempt) -> bool:
        """Resolve the sources of a transaction's scripts. If that fails, fail the transaction and return False."""
        try:
            attempt.requests = [(await self._script_store.resolve(call)).request for call in attempt.transaction.calls]
        except Exception as error:  # noqa: BLE001  it is passed to the client
            attempt.callback(error)
        return bool(attempt.requests)

    def _job(self, attempt: TxnAttempt) -> ScriptJob:
        return attempt.job(has_subscribers=self._broker.has_subscribers)

    async def _fetch_and_rerun(self, attempt: TxnAttempt, missing: MissingData) -> None:
        """Fetch the data that an attempt was missing, and schedule it again."""
        attempt.runs += 1
        may_explore = not self._explorations or attempt.runs >= _RUNS_BEFORE_WAITING
        explores = may_explore and not attempt.runs % _RUNS_PER_EXPLORATION
        self._explorations += explores
        try:
            if attempt.runs > _RUNS_PER_EXPLORATION * ATTEMPTS_MAX:
                raise CommandError(
                    f"{TRY_AGAIN} the script was aborted, because it accessed different keys on every retry;"
                    " nothing was written"
                )
            if missing.time or explores:
                attempt.log_ms = await attempt.transaction.node.log_time_ms()
            if explores:
                await self._explore(attempt)
            else:
                attempt.keys = [*attempt.keys, *await self._resolve_missing(attempt, missing)]
        except Exception as error:  # noqa: BLE001  it is passed to the client
            attempt.callback(error)
        else:
            self._schedule(attempt)
        finally:
            self._explorations -= explores

    async def _resolve_missing(self, attempt: TxnAttempt, missing: MissingData) -> list[bytes]:
        """Fetch the results of KEYS and the subscriber counts that a script lacked, and return the additional keys that
        must be read for it.
        """
        keys = _with_read_ahead(attempt, missing.keys)
        if len(attempt.found) + len(keys) + len(attempt.listed) > limits.COMMAND_OPERATIONS_MAX:
            raise CommandError(f"ERR a script can access at most {limits.COMMAND_OPERATIONS_MAX} keys")
        for pattern in missing.patterns:
            attempt.listed[pattern] = await matching_keys(attempt.transaction.node, pattern, attempt.transaction.level)
        attempt.subscribers.update((channel, self._count_subscribers(channel)) for channel in missing.channels)
        return keys

    async def _explore(self, attempt: TxnAttempt) -> None:
        """Find all keys that the attempt's scripts read, by a trial run that fetches keys on demand. Stale reads
        suffice, because the keys are read again before the scripts run for real.
        """
        job, execution = self._job(attempt), Execution(attempt)
        remaining_bytes = limits.REDIS_ANSWER_BYTES_MAX

        async def fetch(missing: MissingData) -> ScriptJob:
            nonlocal remaining_bytes
            if missing.pages:
                return job._replace(requests=[], found={}, listed={}, pages=await execution.fetch(missing.pages))
            keys = await self._resolve_missing(attempt, missing)
            values = [one for part in await read_all(attempt.transaction.node, keys, STALE) for one in part.found]
            remaining_bytes -= sum([stored_bytes(one) for one in values if one is not None])
            if remaining_bytes < 0:
                raise CommandError(_TOO_LARGE)
            found = dict(zip(keys, values, strict=True))
            attempt.found |= found
            listed = {pattern: attempt.listed[pattern] for pattern in missing.patterns}
            subscribers = {channel: attempt.subscribers[channel] for channel in missing.channels}
            return job._replace(requests=[], found=found, listed=listed, subscribers=subscribers)

        outcome = None
        with suppress(CollectionChanged):
            outcome = await self._script_process.execute_alone(job._replace(explores=True), fetch)
        read = outcome.keys if isinstance(outcome, ExploredKeys) else attempt.found
        attempt.keys = list(dict.fromkeys([*attempt.transaction.keys, *read]))


def _has_watched_change(attempt: TxnAttempt) -> bool:
    return any(state_of(attempt.found[key]) != state for key, state in attempt.transaction.watched.items())


def _charge_script(attempt: TxnAttempt, command: Txn, collection_bytes: int) -> None:
    """Charge a script's changes to its token once, so that staging and retries are free. Raises Busy."""
    size_bytes = effects.written_bytes(command) + collection_bytes
    node = attempt.transaction.node.reserve_writes(len(effects.written_keys(command)), size_bytes)
    attempt.transaction = attempt.transaction._replace(node=node)


async def _staged(attempt: TxnAttempt, replies: list[Reply], command: Txn) -> JobDone:
    if (rest := await stage(attempt.transaction.node, command)) is None:
        raise CollectionChanged
    return JobDone(replies, rest)


def _with_read_ahead(attempt: TxnAttempt, missing: Sequence[bytes]) -> list[bytes]:
    """Return the keys that a script lacks, plus further keys that it will probably need.

    If the first missing key came from a result of KEYS, the keys that follow it in that result are added, up to as many
    as the script has read so far.
    """
    count = len(attempt.found) + len(missing)
    count_max = min(count, limits.COMMAND_OPERATIONS_MAX - count - len(attempt.listed))
    for names in attempt.listed.values():
        if count_max > 0 and missing and missing[0] in names:
            start = names.index(missing[0])
            missing = [*missing, *names[start : start + count_max]]
            break
    return [key for key in dict.fromkeys(missing) if key not in attempt.found]


async def read_all(node: KeyAccess, keys: Sequence[bytes], level: ConsistencyLevel) -> list[ReadValues]:
    """Read all keys, in one or more parts. Raises Rejected, or CommandError if the values are too large for one
    reply.
    """
    parts = await read_parts(node, keys, level, limits.REDIS_ANSWER_BYTES_MAX)
    sizes_bytes = [0 if found is None else stored_bytes(found) for part in parts for found in part.found]
    if len(sizes_bytes) < len(keys) or sum(sizes_bytes) > limits.REDIS_ANSWER_BYTES_MAX:
        raise CommandError(_TOO_LARGE)
    return parts
