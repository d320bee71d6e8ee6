"""The programs that use the cluster throughout a drill: two writers, a consumer, a lock holder and a mirror.

Their client is never restarted. It reads its token from a file, which the operator replaces when necessary.
"""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections import Counter
from collections.abc import Callable, Iterator

from bench.faults.drill.records import Changes, Records, Write, expect, expect_equal
from bench.harness.cluster import wait_until
from vaultdb import Client
from vaultdb.client import Key
from vaultdb.errors import Busy, LeaseNotFound, Lost, Taken, Unauthorized, Unavailable, Undecided

RETAINED = "risk/"
LIMITS = RETAINED + "limits/"
"""The keys that the operator writes. The writers use other keys under RETAINED."""
_TAPE = "trades/"
_BOOKED = "booked"
_POSITION = f"consumer/booking/{_TAPE}"
_OTHER_KEYS_MAX = 4
"""The keys that are not recorded: the consumer's position, its sum, and two locks."""
_POSITIONS = 101
_PAUSE_S = 0.25
_TTL_S = 4.0
_OUTAGE_ERRORS = (Unavailable, Undecided, Unauthorized, Busy, Lost, Taken, LeaseNotFound)


class Desk:
    """Runs the programs in threads, and checks the cluster's data against their records."""

    def __init__(self, client: Client[str], operator: Client[str]) -> None:
        """The programs use `client`. `operator` has the root token and a long timeout."""
        self.records = Records()
        self.outages: list[str] = []
        """The errors that the programs have survived."""
        self._client, self._operator = client, operator
        self._recording = threading.Lock()
        self._writing = {name: threading.Lock() for name in ("first writer", "second writer")}
        self._stopping = threading.Event()
        self._errors: list[Exception] = []
        self._successes: Counter[str] = Counter()
        self._serials = itertools.count(1)
        self._fencing_token = 0
        self._trades_by_id: dict[object, str] = {}
        self._key_counts: dict[int, int] = {}
        self._mirror = client.mirror(RETAINED)
        self._programs = dict.fromkeys(self._writing, self._write) | {"consumer": self._consume, "lock": self._lock}

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        threads = [threading.Thread(target=self._repeat, args=item, daemon=True) for item in self._programs.items()]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._stopping.set()
            for thread in threads:
                thread.join()
            self._mirror.close()

    # The programs.

    def _repeat(self, name: str, program: Callable[[str], None]) -> None:
        try:
            while not self._stopping.wait(_PAUSE_S):
                try:
                    program(name)
                except _OUTAGE_ERRORS as error:
                    self.outages.append(f"{name}: {error!r}")
        except Exception as error:  # noqa: BLE001 - `wait_for_progress` raises it
            self._errors.append(error)

    def _write(self, name: str) -> None:
        serial = next(self._serials)
        key, value = f"{RETAINED}positions/{serial % _POSITIONS}", str(serial)
        with self._writing[name]:
            try:
                done = self._client.txn(then=[Key(_TAPE).append(value), Key(key).put(value)])
            except Undecided:
                self.records.undecided.append(Write({key: value}, value))
                raise
            self.record(done.revision, Write({key: value}, value, done.results[0]))
        self._successes[name] += 1

    def _consume(self, name: str) -> None:
        with self._client.consume(_TAPE, "booking", ttl_s=_TTL_S, wait_s=1) as consumer:
            while not self._stopping.wait(_PAUSE_S):
                if trades := consumer.poll(1000, wait_s=1):
                    for trade in trades:
                        first = self._trades_by_id.setdefault(trade.id, trade.value)
                        expect(first == trade.value, f"the trades {first} and {trade.value} have the same id")
                    consumer.commit(then=Key(_BOOKED).increment(sum(int(trade.value) for trade in trades)))
                    self._successes[name] += 1

    def _lock(self, name: str) -> None:
        with self._client.lock("report", ttl_s=_TTL_S, wait_s=1) as lock:
            expect(lock.token > self._fencing_token, f"fencing token {lock.token} follows {self._fencing_token}")
            self._fencing_token = lock.token
            self._successes[name] += 1
            self._stopping.wait(2 * _PAUSE_S)

    # The operator's actions.

    def record(self, revision: int, write: Write) -> int:
        with self._recording:
            self.records.acknowledge(revision, write)
        return revision

    def write(self, changes: Changes) -> int:
        """Make and record one write as the operator, and return its revision."""
        operations = [Key(key).delete() if value is None else Key(key).put(value) for key, value in changes.items()]
        return self.record(self._operator.txn(then=operations).revision, Write(changes))

    def set_limit(self) -> int:
        """Write a new key that no writer overwrites, and return its revision."""
        serial = next(self._serials)
        return self.write({f"{LIMITS}{serial}": str(serial)})

    def limits(self) -> Changes:
        return self._operator.snapshot(LIMITS).values

    def roll_back(self, revision: int, next_revision: int, keys: int | None) -> None:
        """Record what `restore` or `recover` has printed. The next `check` verifies it."""
        with self._recording:
            self.records.roll_back(revision, next_revision)
        self._key_counts = {} if keys is None else {revision: keys}

    # The checks.

    def wait_for_progress(self) -> None:
        """Wait until every program has succeeded again. Raises the error that has ended a program, if any."""
        before = self._successes.copy()

        def has_succeeded(name: str) -> Callable[[], object]:
            return lambda: self._errors or self._successes[name] > before[name]

        for name in self._programs:
            wait_until(has_succeeded(name), f"the {name} works", poll_ms=100)
        if self._errors:
            raise self._errors[0]

    def check(self, *, was_token_refused: bool) -> None:
        """Compare the history, the keys, the tape, the consumer's sum and the mirror with the records."""
        self.wait_for_progress()
        with contextlib.ExitStack() as paused:
            for lock in self._writing.values():
                paused.enter_context(lock)
            mirrored = self._mirrored(self.set_limit(), was_token_refused=was_token_refused)
            revision, values = self._operator.snapshot("")
            history: dict[int, dict[str, str | None]] = {}
            for change in self._operator.changes(RETAINED, to_revision=revision):
                history.setdefault(change.revision, {})[change.key] = change.value
            self.records.check_history(history)
            keys = {key: value for key, value in values.items() if key.startswith(RETAINED)}
            expect_equal("keys", keys, self.records.keys_at(revision))
            expect_equal("mirror", mirrored[1], self.records.keys_at(mirrored[0]))
            tape = {int(key.removeprefix(_TAPE)): value for key, value in values.items() if key.startswith(_TAPE)}
            expect_equal("tape", tape, self.records.tape_at(revision))
            booked = sum(int(value) for number, value in tape.items() if number <= int(values[_POSITION]))
            expect(int(values[_BOOKED]) == booked, f"the consumer has booked {values[_BOOKED]} instead of {booked}")
            for at, printed in self._key_counts.items():
                known = len(self.records.keys_at(at)) + len(self.records.tape_at(at))
                expect(0 <= printed - known <= _OTHER_KEYS_MAX, f"restore printed {printed} keys for {known}")

    def _mirrored(self, revision: int, *, was_token_refused: bool) -> tuple[int, Changes]:
        """Return the mirror's content once it has reached `revision`. Only a refused token may end a mirror."""
        try:
            self._mirror.wait(revision, timeout_s=120)
        except Unauthorized:
            if not was_token_refused:
                raise
            self._mirror = self._client.mirror(RETAINED)
        return self._mirror.snapshot()
