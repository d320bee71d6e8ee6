"""Reads earlier revisions: old values, the versions of a key, differences and lists of changes. Storage does the
search (storage/history/reader.py).
"""

from __future__ import annotations

from functools import partial

from vaultdb.api.gateway.ipc.channel import IpcChannel
from vaultdb.api.gateway.ipc.query import IpcQuery
from vaultdb.api.gateway.reads import ReadBatcher
from vaultdb.api.gateway.stages import CONSENSUS, STORAGE, in_stage
from vaultdb.api.model.concurrency import LimitOf
from vaultdb.api.model.history import HistoryResult, HistorySpec, format_time
from vaultdb.api.model.results import ReadIndex, Versioned
from vaultdb.errors import BadRequest, Busy, Compacted, Unavailable
from vaultdb.runtime.clock import deadline_after_ms, wall_ms
from vaultdb.wire import ipc
from vaultdb.wire.history import KeyState
from vaultdb.wire.ipc import HistoryReply

QUERIES_MAX = 8
"""The maximum number of history queries in flight. Each may read the whole history."""
_CLOCK_SKEW_MS_MAX = 30_000
"""A requested time up to this far in the future is treated as "now", because the client's clock may be ahead."""


class HistoryClient:
    """Sends history queries to storage. Its methods raise Rejected."""

    def __init__(self, storage: IpcChannel, reads: ReadBatcher, timeout_ms: int, limit_of: LimitOf) -> None:
        self._storage = storage
        self._reads = reads
        self._timeout_ms = timeout_ms
        self._limit = limit_of(QUERIES_MAX, "history queries")

    async def read(self, spec: HistorySpec) -> HistoryResult:
        """Read an earlier value of a key, the list of its versions, or the differences or changes in a range between
        two revisions. Raises Compacted if the requested state is no longer kept.
        """
        with await self._limit.acquire():
            if spec.what == ipc.CHANGE_LIST:
                return await self._changes(spec)
            spec = await self._resolve_times(spec)
            found, index = await self._query(spec)
            if spec.what == ipc.VALUE:
                return HistoryResult(spec, found, index.age_ms, _state_at(spec, found))
            if spec.what == ipc.DIFFERENCES:
                _check_differences(spec, found)
            elif spec.revision >= 0 and not found.result.rows:
                # No versions: the key did not exist, or its value predates the history. The latter raises Compacted.
                _state_at(spec, (await self._query(spec._replace(what=ipc.VALUE)))[0])
            return HistoryResult(spec, found, index.age_ms)

    async def keys(self, spec: HistorySpec) -> tuple[int, HistoryReply, ReadIndex]:
        """Read one page of the keys at an earlier revision. Returns that revision, the reply and the read index. The
        page may be empty although more keys follow.
        """
        with await self._limit.acquire():
            spec = await self._resolve_times(spec)
            found, index = await self._query(spec)
        if found.result.known_from is not None:
            raise _compacted(
                f"the values of some keys at revision {spec.revision} are no longer kept on this node",
                found.result.known_from,
            )
        return spec.revision, found, index

    async def _changes(self, spec: HistorySpec) -> HistoryResult:
        """Read one page of the changes to a range of keys. If the requested period begins before the oldest change that
        is still kept, no error is raised; the result's `missing_before` reports the gap.
        """
        after, until, first_timed = spec.revision, spec.until, 0
        if spec.time_ms is not None:
            try:
                after = (await self._revisions_at(spec, spec.time_ms))[0]
            except Compacted as error:
                if "oldest_time" not in error.about:
                    raise
                first_timed = error.about["oldest_revision"]
                after = first_timed - 1
        if spec.until_ms is not None:
            until = (await self._revisions_at(spec, spec.until_ms))[-1]
        if after > until != ipc.NOW:
            if not first_timed:
                raise BadRequest(
                    f"the start of the requested period (revision {after + 1}) is after its end (revision {until})"
                )
            after = until
        spec = spec._replace(revision=after, until=until, time_ms=None, until_ms=None)
        found, index = await self._query(spec)
        is_complete = found.oldest <= after + 1 and first_timed <= 1
        return HistoryResult(
            spec._replace(until=found.revision if until == ipc.NOW else until),
            found,
            index.age_ms,
            missing_before=None if is_complete else max(found.oldest, first_timed),
        )

    async def _resolve_times(self, spec: HistorySpec) -> HistorySpec:
        """Return `spec` with its times replaced by the corresponding revisions."""
        if spec.time_ms is not None:
            spec = spec._replace(revision=(await self._revisions_at(spec, spec.time_ms))[0])
        if spec.until_ms is not None:
            revisions = await self._revisions_at(spec, spec.until_ms)
            spec = spec._replace(until=spec.revision if spec.revision in revisions else revisions[0])
        if spec.revision > spec.until != ipc.NOW:
            raise BadRequest(f"the start revision {spec.revision} is after the end revision {spec.until}")
        return spec

    async def _revisions_at(self, spec: HistorySpec, time_ms: int) -> range:
        """Return the revisions at which the keys of `spec` had the same state as at the wall-clock time `time_ms`. The
        first revision in the returned range was written no later than `time_ms`.
        """
        lookup = spec._replace(what=ipc.REVISION_AT_TIME, revision=max(0, time_ms), until=ipc.NOW)
        found, _ = await self._query(lookup)
        result = found.result
        first, last, cluster_ms = result.rows[0] if result.rows else (0, 0, 0)
        now_ms = max(wall_ms(), cluster_ms)
        has_reason = result.first_timed is not None or result.is_time_ambiguous
        if time_ms > now_ms + _CLOCK_SKEW_MS_MAX and not has_reason:
            raise BadRequest(f"the requested time is in the future; the cluster's time is {format_time(now_ms)}")
        if result.rows:
            return range(first, last + 1)
        if result.is_time_ambiguous:
            raise Compacted(
                f"cannot determine the revision at {format_time(time_ms)}, because the leader's clock was adjusted"
                " near that time; specify a revision instead of a time"
            )
        if found.oldest > found.revision:
            raise Compacted(
                "this node has no history yet, because nothing has been written since the cluster was created or "
                "restored"
            )
        if result.first_timed is None:
            raise Compacted(
                "this node has not recorded the times of changes; run `vaultdb cluster upgrade` to start recording them"
            )
        oldest, oldest_ms = result.first_timed
        error = _compacted(f"the history for {format_time(time_ms)} is not kept on this node", oldest)
        raise error.naming(oldest_time=format_time(oldest_ms))

    async def _query(self, spec: HistorySpec) -> tuple[HistoryReply, ReadIndex]:
        deadline_ns = deadline_after_ms(self._timeout_ms)
        with in_stage(CONSENSUS):
            index = await self._reads.index(spec.level, deadline_ns)
        min_revision = spec.level.min_revision

        def on_timeout(sent: bool) -> HistoryReply:
            raise Unavailable(self._reads.timeout_message(sent, min_revision))

        start, end = spec.range
        request = partial(
            ipc.HistoryQuery, min_index=index.index, min_revision=min_revision, deadline_ns=deadline_ns,
            kind=spec.what, start=start if spec.start is None else spec.start, end=end,
            revision=spec.revision, until=spec.until, rows_max=spec.limit,
        )  # fmt: skip
        query = IpcQuery(deadline_ns, request, on_timeout)
        self._storage.submit(query)
        with in_stage(STORAGE):
            found = await query.future
        if not found.applied_index and index.age_ms is None:
            raise self._reads.no_state_error()
        _check(spec, found)
        return found, index


def _check(spec: HistorySpec, found: HistoryReply) -> None:
    """Raise the appropriate error if storage was busy, or if the requested revision is in the future or was
    discarded.
    """
    if found.is_busy:
        raise Busy("too many history queries are in progress on this node; try again later")
    if spec.what == ipc.REVISION_AT_TIME:
        return
    latest = max(spec.revision, spec.until)
    if latest > found.revision:
        raise BadRequest(f"there is no revision {latest} yet; the latest revision is {found.revision}")
    if spec.what != ipc.CHANGE_LIST and 0 <= spec.revision < found.oldest - 1:
        raise _compacted(f"revision {spec.revision} is no longer kept on this node", found.oldest - 1)


def _compacted(message: str, oldest_revision: int) -> Compacted:
    error = Compacted(f"{message}; the oldest available revision is {oldest_revision}")
    return error.naming(oldest_revision=oldest_revision)


def _state_at(spec: HistorySpec, found: HistoryReply) -> Versioned | None:
    """Return the key's value from the reply to a VALUE query, or None if it did not exist. Raises Compacted."""
    if not found.result.rows:
        return None
    state: KeyState
    _, state, _ = found.result.rows[0]
    if isinstance(state, int):
        reason = "is no longer kept on this node"
        if later := [purge for purge in found.purges if purge.revision > spec.revision]:
            revision, time_ms, by = later[-1]
            reason = f"was purged at {format_time(time_ms) if time_ms else f'revision {revision}'}"
            reason += f" by {by}" if by else ""
        raise _compacted(f"the state of the key at revision {spec.revision} {reason}", state)
    return state


def _check_differences(spec: HistorySpec, found: HistoryReply) -> None:
    """Raise Compacted if a diff between two revisions is incomplete, because a key's value at the later revision was
    purged.
    """
    if purged := [after for _, _, after in found.result.rows if isinstance(after, int)]:
        until = found.revision if spec.until < 0 else spec.until
        raise _compacted(f"the values of some keys at revision {until} are no longer kept on this node", max(purged))
