"""Supplies the keys and pages that a running script asks for.

Each undeclared key costs a round trip. After some of them, the script therefore *guesses*: it treats further keys as
missing, and runs on only to collect their names. They are then read together for the next run, which may make four
times as many round trips. A script with N such keys thus needs one more run, or O(log N) if each value names the
next key. A script that fetches many single pages looks ahead in a similar way (lua/look_ahead.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from vaultdb import limits
from vaultdb.api.model.levels import STALE
from vaultdb.api.model.node import read_parts
from vaultdb.api.resp.key_listing import list_for_script
from vaultdb.api.resp.replies import LimitExceeded, reply_bytes
from vaultdb.api.resp.txn.attempt import TxnAttempt
from vaultdb.api.resp.txn.execution import Execution
from vaultdb.api.resp.txn.jobs import EMPTY_JOB, JobOutcome, JobRefused, MissingData, ScriptJob
from vaultdb.api.resp.txn.permits import SHORT_BYTES
from vaultdb.api.resp.txn.scripts.process_client import ScriptProcess

_FIRST_FETCHES = 8
_LOOK_AHEAD_AFTER = (16, 64, 256)
"""The numbers of single pages after which a script looks ahead."""


class ScriptFetcher:
    """One run of an attempt whose scripts may wait for data."""

    def __init__(self, attempt: TxnAttempt, execution: Execution, count_subscribers: Callable[[bytes], int]) -> None:
        self._attempt = attempt
        self._execution = execution
        self._count_subscribers = count_subscribers
        self._fetches_left = _FIRST_FETCHES << 2 * attempt.guesses
        self._listed_bytes = self._single_pages = 0

    async def run(self, process: ScriptProcess, job: ScriptJob) -> JobOutcome:
        outcome = await process.execute_alone(job, self._fetch)
        # Values from different moments, or guesses, may have caused the failure.
        if isinstance(outcome, JobRefused) and (self._attempt.stop_prefetching() or self._attempt.is_mixed):
            return MissingData()
        return outcome

    async def _fetch(self, missing: MissingData) -> ScriptJob:
        attempt = self._attempt
        if missing.pages:
            pages, is_single = await self._execution.fetch(missing.pages), len(missing.pages) == 1
            self._single_pages += is_single
            looks_ahead = is_single and self._single_pages in _LOOK_AHEAD_AFTER and attempt.begin_prefetching()
            return EMPTY_JOB._replace(pages=pages, looks_ahead=looks_ahead)
        await resolve(attempt, missing, self._count_subscribers)
        self._fetches_left -= bool(missing.keys)
        if missing.keys and self._fetches_left < 0:
            attempt.begin_guessing()
            return EMPTY_JOB._replace(guesses=True)
        keys, found = _with_read_ahead(attempt, missing.keys), {}
        if keys:
            parts = await read_parts(attempt.transaction.node, keys, STALE, SHORT_BYTES)
            found = dict(zip(keys, [one for part in parts for one in part.found], strict=False))
        attempt.add_values(found, are_newer=bool(missing.keys))
        listed = {pattern: attempt.listed[pattern] for pattern in missing.patterns}
        self._listed_bytes += sum(map(reply_bytes, listed.values()))
        if self._listed_bytes > limits.LARGE_TXN_BYTES_MAX:
            raise LimitExceeded(
                f"ERR the keys that the script lists exceed the limit of {limits.LARGE_TXN_BYTES_MAX} bytes; return the"
                " cursor of SCAN, and continue in another call"
            )
        subscribers = {channel: attempt.subscribers[channel] for channel in missing.channels}
        return EMPTY_JOB._replace(spare=found, listed=listed, subscribers=subscribers)


async def resolve(attempt: TxnAttempt, missing: MissingData, count_subscribers: Callable[[bytes], int]) -> None:
    """Fetch what a script lacks, apart from keys and pages. Raises Rejected, also if it may not read a key."""
    transaction = attempt.transaction
    if transaction.rights is not None and not missing.are_guessed:
        for key in missing.keys:
            transaction.rights.check_read(key)
    if missing.time:
        await attempt.fetch_log_time()
    for pattern in missing.patterns:
        attempt.listed[pattern] = await list_for_script(transaction.node, pattern, transaction.level)
    attempt.subscribers.update((channel, count_subscribers(channel)) for channel in missing.channels)


def _with_read_ahead(attempt: TxnAttempt, missing: Sequence[bytes]) -> list[bytes]:
    """Return the keys that a script lacks, plus further keys that it will probably need.

    If the first missing key came from a result of KEYS or SCAN, the keys that follow it in that result are added, up to
    as many as the script has read so far.
    """
    for names in attempt.listed.values():
        if missing and missing[0] in names:
            start = names.index(missing[0])
            missing = [*missing, *names[start : start + len(attempt.found) + len(missing)]]
            break
    return [key for key in dict.fromkeys(missing) if key not in attempt.found]
