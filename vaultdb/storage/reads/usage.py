"""Serves Usage: it adds up the keys under a prefix, and their bytes, by their next path segment.

The work of a query is bounded, however many keys there are. It first counts every key, which is all that a small range
needs. After _EXACT_WORK, it counts only the first keys of each folder and skips the others, and after _WORK_MAX it
skips the rest of the range. What was skipped is estimated from the sample of keys (db/key_count.py).
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Generator
from typing import Any

from vaultdb import limits
from vaultdb.kv.commands import end_of_prefix
from vaultdb.kv.encoding.pages import data_bytes
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.key_count import NAME_BYTES_MAX
from vaultdb.storage.db.layout import DATA, HEADER_BYTES, decode
from vaultdb.wire import ipc

_BYTES_PER_WORK = 1 * limits.KIB
"""The number of bytes that count as one unit of a query's work. Reading a key also counts as one unit."""
_EXACT_WORK = 15_000
_WORK_MAX = 30_000
_SAMPLES_MIN = 4
"""The minimum number of sampled keys from which the size of a folder (a group of keys with a common path prefix) is
estimated. A folder that the query has skipped entirely is not listed if the random sample has fewer of its keys.
"""
_WANTED_NS = 60 * NS_PER_S
"""How long the background scan that builds the sample of keys runs faster, after a query has found the sample
incomplete.
"""


class _Tally:
    """The progress of one query that adds up the keys under a prefix, and their sizes. Totals are kept by *name*: keys
    with the same next path segment share the name of their folder, and any other key is its own name.
    """

    def __init__(self, engine: Engine, query: ipc.Usage) -> None:
        self.query = query
        self._separators = tuple(query.separator.split(b"\xff"))
        """A query may have several separators. The byte between them does not occur in UTF-8."""
        self._find_separator = re.compile(b"|".join(map(re.escape, self._separators))).search
        self.view = engine.view()
        self._key_count = engine.key_count
        self._is_sampled, self._weight = self._key_count.is_complete, self._key_count.weight
        self._samples = self._key_count.samples()
        self._next = max(query.prefix, query.start)
        """The first key that has been neither counted nor skipped."""
        self._end = end_of_prefix(query.prefix) or limits.KEYS_END
        self._keys: dict[bytes, int] = {}
        self._bytes: dict[bytes, int] = {}
        self._skipped_from: dict[bytes, bytes] = {}
        """For each folder that was not read to its end, the first key that was skipped."""
        self._estimated: Counter[bytes] = Counter()
        """For each folder or key in the result, the number of sampled keys from which its skipped part was
        estimated.
        """
        self._accuracy = ipc.EXACT
        self.steps = self._run()
        """The query as a generator. It yields after each small piece of work, and returns the fields of the reply."""

    def _run(self) -> Generator[None, None, dict[str, Any]]:
        work = 0
        while self._next < self._end and work < _WORK_MAX:
            work += self._count(may_skip=work >= _EXACT_WORK)
            yield
        self.view.close()
        counted = [*self._keys]
        if self._next < self._end or self._skipped_from:
            self._key_count.wanted_until_ns = self.query.deadline_ns + _WANTED_NS
            is_known = self._is_sampled and len(self.query.prefix) < NAME_BYTES_MAX
            self._accuracy = ipc.AT_LEAST if not is_known else ipc.EXACT if self._weight == 1 else ipc.ESTIMATE
            for first in range(0, len(self._samples), limits.STEP_ROWS):
                self._estimate(self._samples[first : first + limits.STEP_ROWS])
                yield
        return (yield from self._result(counted))

    def _name_of(self, key: bytes) -> bytes:
        found = self._find_separator(key, len(self.query.prefix))
        return key if found is None else key[: found.end()]

    def _is_folder(self, name: bytes) -> bool:
        return name.endswith(self._separators, len(self.query.prefix))

    def _add(self, name: bytes, keys: int, size_bytes: int) -> None:
        self._keys[name] = self._keys.get(name, 0) + keys
        self._bytes[name] = self._bytes.get(name, 0) + size_bytes

    def _count(self, *, may_skip: bool) -> int:
        """Count the next few keys, and return the units of work done: one for each key and for each _BYTES_PER_WORK
        read. With `may_skip`, the rest of a folder is skipped if all of these keys belong to it.
        """
        rows, ended = self.view.take(DATA + self._next, DATA + self._end, limits.STEP_ROWS, limits.STEP_BYTES)
        key, name, read_bytes = b"", b"", 0
        for row, stored in rows:
            key = row[len(DATA) :]
            size_bytes = len(key) + (data_bytes(decode(stored)) if stored[0] else len(stored) - HEADER_BYTES)
            name = self._name_of(key)
            self._add(name, 1, size_bytes)
            read_bytes += len(key) + len(stored) - HEADER_BYTES
        self._next = self._end if ended else key + b"\x00"
        if may_skip and not ended and self._is_folder(name) and rows[0][0].startswith(DATA + name):
            self._skipped_from[name], self._next = self._next, end_of_prefix(name)
        return len(rows) + read_bytes // _BYTES_PER_WORK

    def _estimate(self, samples: list[tuple[bytes, int]]) -> None:
        """Estimate the skipped keys from `samples`, which are (key, size) pairs. Each sampled key in a skipped range is
        added to the totals, multiplied by the number of keys that it stands for.
        """
        prefix = self.query.prefix
        for key, size_bytes in samples:
            if key.startswith(prefix):
                name = self._name_of(key)
                if len(key) == NAME_BYTES_MAX and self._accuracy == ipc.EXACT:  # the key may have been truncated
                    self._accuracy = ipc.ESTIMATE
                if key >= self._skipped_from.get(name, self._next):
                    self._add(name, self._weight, self._weight * size_bytes)
                    self._estimated[name] += 1

    def _result(self, counted: list[bytes]) -> Generator[None, None, dict[str, Any]]:
        """Build the fields of the reply, yielding between pieces of work, and return them. `counted` lists the folders
        and keys that were read from the database, in key order.
        """
        query, next_start = self.query, None
        unfinished = {*self._skipped_from}
        if self._next < self._end and counted and self._is_folder(counted[-1]) and self._next.startswith(counted[-1]):
            unfinished.add(counted[-1])
        if query.by_name:
            # A second name is found long before _WORK_MAX, so each page makes progress.
            count = min(query.limit, len(counted) - (self._next < self._end))
            listed = counted[:count]
            next_start = counted[count] if count < len(counted) else None
        else:
            samples_min = 1 if self._accuracy == ipc.EXACT else _SAMPLES_MIN
            found = {name for name, samples in self._estimated.items() if samples >= samples_min} - unfinished
            unfinished |= found
            listed, candidates = [], [*counted, *sorted(found)]
            for first in range(0, len(candidates), limits.STEP_ROWS):
                listed += candidates[first : first + limits.STEP_ROWS]
                listed = sorted(listed, key=self._bytes.__getitem__, reverse=True)[: query.limit]
                yield
        return {
            "applied_index": self.view.position.applied_index,
            "revision": self.view.position.revision,
            "keys": sum(self._keys.values()),
            "bytes": sum(self._bytes.values()),
            "accuracy": self._accuracy,
            "entries": [
                (
                    name,
                    self._is_folder(name),
                    self._keys[name],
                    self._bytes[name],
                    self._accuracy if name in unfinished else ipc.EXACT,
                )
                for name in listed
            ],
            "next": next_start,
        }


class UsageReader:
    """Runs Usage queries. It reads from RocksDB, so call it only when all applied entries have been written there."""

    def __init__(self, engine: Engine, reply: ipc.Send) -> None:
        self._engine = engine
        self._reply = reply
        self._running: deque[_Tally] = deque()
        """The queries in progress. The queue needs no limit, because the api process limits how many it sends at
        once.
        """

    @property
    def busy(self) -> bool:
        """Whether there is work that can be done right away."""
        return bool(self._running)

    def begin(self, query: ipc.Usage) -> None:
        """Start a query whose `min_index` and `min_revision` have been applied."""
        self._running.append(_Tally(self._engine, query))

    def advance(self, now_ns: int) -> None:
        """Do one step of the next query. A query whose deadline has passed is dropped. `busy` must be true."""
        tally = self._running.popleft()
        query = tally.query
        if query.deadline_ns <= now_ns:
            tally.view.close()
            return
        try:
            next(tally.steps)
        except StopIteration as end:
            self._reply(ipc.Document(query.instance_id, query.batch, end.value))
        else:
            self._running.append(tally)

    def close(self) -> None:
        """Release the database snapshots of the running queries, which are never answered."""
        while self._running:
            self._running.pop().view.close()
