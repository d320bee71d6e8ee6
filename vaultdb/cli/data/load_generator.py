"""The load generator of `vaultdb bench`. It measures the latency of one client's calls, including retries.

In a closed loop, a fixed number of callers each start a call when their previous one ends. A slow cluster then gets
fewer calls, and the waiting time of the omitted ones is missing from the figures. In an open loop, calls start at a
fixed rate, as from independent users, and each is timed from when it was due, so no waiting time is missed.
"""

from __future__ import annotations

import asyncio
import math
import os
import random
import selectors
import sys
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from typing import Any, NamedTuple, Self

from vaultdb.cli.data import workloads
from vaultdb.cli.data.workloads import INSERT, MODIFY, READ, SCAN, SCANNED_MAX, UPDATE, YcsbWorkload
from vaultdb.client import AsyncClient, Bounded
from vaultdb.errors import Rejected, VaultError
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns

STALENESS_MS = 500
"""The staleness bound of the workload `get-bounded`."""
IN_FLIGHT_MAX = 900
"""The maximum number of concurrent calls when calls start at a fixed rate. The limit exists because select() handles
only 1,024 sockets. Further calls wait, but are still timed from when they were due.
"""
_WARM_UP_SHARE = 0.2
_WARM_UP_S_MAX = 1.0
OVERLOAD = "overload"
"""The failure code for calls that never started because too many were in flight."""
_LATE_NS_MAX = NS_PER_S
"""How long after the end of a run the generator may still start overdue calls."""
_STARTS_PER_YIELD = 64
_BUCKETS_PER_LOG_UNIT = 100
"""The resolution of the latency histogram: 100 buckets per unit of the natural logarithm, so each is 1 % wide."""
_LOAD_BATCH_KEYS = 1_000
_LOAD_BATCH_BYTES = 1 << 20

LEVELS: dict[str, Any] = {
    "get": "linearizable",
    "get-session": "session",
    "get-bounded": Bounded(STALENESS_MS),
    "get-stale": "stale",
}
WORKLOADS = ("put", *LEVELS, "mixed")


class BenchSettings(NamedTuple):
    seconds: float
    calls: int
    """The number of concurrent callers, each of which starts a call when its last one ends. It applies if `rate` is
    None.
    """
    rate: float | None
    """The number of calls to start per second, however many are in flight, or None to use a fixed number of callers."""
    keys: int
    size: int
    """The size of a value in bytes."""
    reads: float
    """The share of reads in the workload `mixed`, from 0 to 1."""
    distribution: str = "uniform"
    """The distribution from which keys are drawn."""


class CallLatencies:
    """A latency histogram for one kind of call. A failed call counts as infinitely slow."""

    def __init__(self) -> None:
        self.answered = 0
        self.longest_ns = 0
        self.failed: Counter[str] = Counter()
        """The number of failed calls by error code."""
        self._buckets: Counter[int] = Counter()

    def add(self, duration_ns: int) -> None:
        self.answered += 1
        self.longest_ns = max(self.longest_ns, duration_ns)
        self._buckets[int(_BUCKETS_PER_LOG_UNIT * math.log(max(duration_ns, 1)))] += 1

    def percentile_ms(self, percent: float) -> float:
        """Return a latency percentile. It is infinite if too many calls failed, and NaN if there were too few calls."""
        failed = self.failed.total()
        beyond = round((self.answered + failed) * (100 - percent) / 100, 6)
        if beyond < 1:
            return math.nan
        if failed > beyond:
            return math.inf
        slower = failed
        for step in sorted(self._buckets, reverse=True):
            slower += self._buckets[step]
            if slower > beyond:
                return min(math.exp((step + 1) / _BUCKETS_PER_LOG_UNIT), self.longest_ns) / NS_PER_MS
        return 0.0


class BenchResult(NamedTuple):
    kinds: dict[str, CallLatencies]
    """The latencies for each line of the report, by its name. A mixed workload has one line for each kind of
    operation.
    """
    seconds: float
    processor: float
    """The share of one CPU that this program used."""


class OperationMix(NamedTuple):
    """An endless sequence of operations for one workload, and their measured latencies."""

    level: Any
    kinds: Iterator[str]
    choose: Callable[[int], int]
    """Returns the number of the key to use, given the number of keys."""
    durations: dict[str, CallLatencies]
    """The latencies by kind of operation."""


class BenchRunner:
    """Runs workloads on keys that begin with `prefix`, and deletes those keys at the end of the `with`."""

    def __init__(self, client: AsyncClient[bytes], prefix: str, plan: BenchSettings) -> None:
        self._client = client
        self._prefix = prefix
        self._plan = plan
        self._value = "".join(random.choices("0123456789", k=plan.size)).encode()
        self._keys = self._inserted = plan.keys
        """`_keys` is the number of keys that are known to exist, counting from key 0 up to the first missing one.
        `_inserted` is the number of keys whose insert has at least started.
        """
        self._out_of_order = set[int]()
        """The numbers of keys whose insert finished before that of a lower number."""
        # The timers of the default event loop have a resolution of a millisecond, which is longer than a read takes.
        precise = partial(asyncio.SelectorEventLoop, selectors.SelectSelector())
        self.has_written = False
        """Whether keys of this run may exist in the cluster."""
        self._main: asyncio.Task[Any] | None = None
        self._in_flight = set[asyncio.Task[Any]]()
        self._runner = asyncio.Runner(loop_factory=None if plan.rate is None else precise)

    def __enter__(self) -> Self:
        """Write every key once. Raises VaultError."""
        try:
            self._runner.run(self._load())
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Delete the keys and close the event loop. Raises VaultError if keys may be left."""
        try:
            if self.has_written:
                self._runner.run(self._clean())
        finally:
            self._runner.close()

    @staticmethod
    def exit(status: int) -> None:
        """Exit from a signal handler. In an event loop, the exit waits for the current callback: an exception in the
        middle of one could lose a task's wake-up, and `close` would then wait forever.
        """
        try:
            asyncio.get_running_loop().call_soon_threadsafe(sys.exit, status)
        except RuntimeError:
            sys.exit(status)

    def measure(self, workload: str) -> BenchResult:
        self._runner.run(self._run(workload, min(_WARM_UP_SHARE * self._plan.seconds, _WARM_UP_S_MAX)))
        return self._runner.run(self._run(workload, self._plan.seconds))

    async def _load(self) -> None:
        together = max(min(_LOAD_BATCH_KEYS, _LOAD_BATCH_BYTES // self._plan.size), 1)
        for first in range(0, self._plan.keys, together):
            numbers = range(first, min(first + together, self._plan.keys))
            self.has_written = True
            try:
                await self._client.put_many({self._key(number): self._value for number in numbers})
            except Rejected:
                self.has_written = first > 0
                raise

    async def _clean(self) -> None:
        """Delete the keys with the client that wrote them, so that the cluster rejects any of its writes that arrive
        later.
        """
        if self._main is not None:  # a signal may have interrupted the run
            tasks = {self._main, *self._in_flight}
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        while await self._client.delete_range(self._prefix):
            pass
        self.has_written = False
        await self._client.close()

    async def _run(self, workload: str, seconds: float) -> BenchResult:
        self._main = asyncio.current_task()
        names, mix = self._mix(workload)
        started_ns, used_s = monotonic_ns(), _cpu_time_s()
        deadline_ns = started_ns + int(seconds * NS_PER_S)
        if self._plan.rate is None:
            for _ in range(self._plan.calls):
                self._spawn(self._caller(mix, deadline_ns))
        else:
            await self._open_loop(mix, started_ns, deadline_ns, self._plan.rate)
        if self._in_flight:
            await asyncio.gather(*self._in_flight)
        took_s = (monotonic_ns() - started_ns) / NS_PER_S
        kinds = {names[kind]: durations for kind, durations in mix.durations.items()}
        return BenchResult(kinds, took_s, (_cpu_time_s() - used_s) / took_s)

    def _mix(self, name: str) -> tuple[dict[str, str], OperationMix]:
        """Prepare the workload `name`. Return a dictionary that maps each kind of operation to its label in the report,
        and the sequence of operations to run.
        """
        if name in workloads.WORKLOADS:
            workload = workloads.WORKLOADS[name]
            names = {kind: f"{name}-{kind}" for kind in workload.shares}
        elif name == "mixed":
            workload = YcsbWorkload({READ: self._plan.reads, UPDATE: 1 - self._plan.reads})
            names = {READ: "mixed-get", UPDATE: "mixed-put"}
        else:
            names = {UPDATE if name == "put" else READ: name}
            workload = YcsbWorkload(dict.fromkeys(names, 1.0))
        generator = random.Random()
        choose = workloads.record_chooser(workload, self._plan.distribution, generator)
        durations = {kind: CallLatencies() for kind in names}
        return names, OperationMix(
            LEVELS.get(name, "linearizable"), workloads.operation_kinds(workload, generator), choose, durations
        )

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.ensure_future(work)
        self._in_flight.add(task)
        task.add_done_callback(self._in_flight.discard)

    async def _caller(self, mix: OperationMix, deadline_ns: int) -> None:
        while (now_ns := monotonic_ns()) < deadline_ns:
            await self._call(mix, now_ns)

    async def _open_loop(self, mix: OperationMix, started_ns: int, deadline_ns: int, rate: float) -> None:
        calls = math.ceil((deadline_ns - started_ns) * rate / NS_PER_S)
        for number in range(calls):
            due_ns = started_ns + int(number * NS_PER_S / rate)
            while (early_ns := due_ns - monotonic_ns()) > 0:
                await asyncio.sleep(early_ns / NS_PER_S)
            gives_up_ns = deadline_ns + _LATE_NS_MAX
            if len(self._in_flight) >= IN_FLIGHT_MAX:
                await asyncio.wait(self._in_flight, return_when=asyncio.FIRST_COMPLETED)
                gives_up_ns = deadline_ns
            elif number % _STARTS_PER_YIELD == 0:
                await asyncio.sleep(0)  # let the loop handle replies during a burst
            if monotonic_ns() > gives_up_ns:
                next(iter(mix.durations.values())).failed[OVERLOAD] += calls - number
                break
            self._spawn(self._call(mix, due_ns))

    async def _call(self, mix: OperationMix, due_ns: int) -> None:
        kind = next(mix.kinds)
        durations = mix.durations[kind]
        try:
            if kind == INSERT:
                await self._insert()
            else:
                await self._execute(kind, self._key(mix.choose(self._keys)), mix.level)
        except VaultError as error:
            durations.failed[error.code] += 1
        else:
            durations.add(monotonic_ns() - due_ns)

    async def _execute(self, kind: str, key: str, level: Any) -> None:
        if kind == SCAN:
            limit = random.randint(1, SCANNED_MAX)
            async for _ in self._client.scan(start=key, end=self._prefix + ":", limit=limit):
                pass
        if kind in (READ, MODIFY):
            await self._client.get(key, read=level)
        if kind in (UPDATE, MODIFY):
            await self._client.put(key, self._value)

    async def _insert(self) -> None:
        number = self._inserted
        self._inserted += 1
        await self._client.put(self._key(number), self._value)
        self._out_of_order.add(number)
        while self._keys in self._out_of_order:
            self._out_of_order.remove(self._keys)
            self._keys += 1

    def _key(self, number: int) -> str:
        return f"{self._prefix}{number:08}"


def _cpu_time_s() -> float:
    """Return the CPU time that this process has used."""
    times = os.times()
    return times.user + times.system
