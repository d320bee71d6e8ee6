"""Groups consecutive puts or appends, as a busy client sends them, to execute them together."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from vaultdb.kv.commands import APPEND, PUT
from vaultdb.limits import FINGERPRINT_BYTES

BY_SESSION = 1


class PutRun(NamedTuple):
    """Consecutive single-key puts, or consecutive appends, without a TTL.

    They are numbered consecutively in one session, and have the same lowest unacknowledged sequence number. Appends may
    instead have no deduplication keys; the run then has no session and no fingerprints.
    """

    kind: int
    """PUT or APPEND."""
    session: bytes
    sequence: int
    """The sequence number of the first command."""
    lowest: int
    requests: list[int]
    pairs: list[list[bytes]]
    """[key, value] of each put, or [prefix, value] of each append."""
    fingerprints: list[bytes]

    def as_requests(self) -> Iterator[list[Any]]:
        """Yield each request as it was proposed."""
        for offset, (request, pair) in enumerate(zip(self.requests, self.pairs, strict=True)):
            proposed = [request, [PUT, pair] if self.kind == PUT else [APPEND, *pair, 0]]
            if self.fingerprints:
                fingerprint = self.fingerprints[offset]
                proposed.append([BY_SESSION, self.session, self.sequence + offset, self.lowest, fingerprint])
            yield proposed


def _plain_append(command: list[Any]) -> list[bytes] | None:
    """Return [prefix, value] if a command of four fields is a valid append without a TTL."""
    kind, prefix, value, ttl_ms = command
    is_valid = type(kind) is int is type(ttl_ms) and type(prefix) is bytes is type(value)
    return [prefix, value] if is_valid and kind == APPEND and prefix and not ttl_ms else None


def group_put_runs(requests: list[Any]) -> Iterator[Any]:
    """Yield the requests in order, with puts and appends grouped into PutRuns where possible."""
    run: PutRun | None = None
    pair: Any
    is_plain: object
    run_kind, session, next_sequence, run_lowest = 0, b"", 0, 0
    for item in requests:
        if type(item) is list and len(item) == 2:
            request, command = item
            if (
                type(command) is list
                and len(command) == 4
                and command[0] == APPEND
                and type(request) is int
                and (pair := _plain_append(command))
            ):
                if run is None or run.fingerprints:
                    if run is not None:
                        yield run
                    run_kind, run = 0, PutRun(APPEND, b"", 0, 0, [], [], [])
                run.requests.append(request)
                run.pairs.append(pair)
                continue
        elif type(item) is list and len(item) == 3:
            request, command, dedup_key = item
            if type(request) is int and type(command) is list and type(dedup_key) is list and len(dedup_key) == 5:
                if len(command) == 2:
                    kind, pair = command
                    is_plain = (
                        kind == PUT
                        and type(kind) is int
                        and type(pair) is list
                        and len(pair) == 2
                        and pair[0]
                        and type(pair[0]) is bytes
                        and type(pair[1]) is bytes
                    )
                else:
                    kind = APPEND
                    is_plain = pair = _plain_append(command) if len(command) == 4 else None
                dedup_kind, name, sequence, lowest, fingerprint = dedup_key
                if (
                    is_plain
                    and dedup_kind == BY_SESSION
                    and type(dedup_kind) is int
                    and type(name) is bytes
                    and type(sequence) is int
                    and type(lowest) is int
                    and type(fingerprint) is bytes
                    and len(fingerprint) == FINGERPRINT_BYTES
                ):
                    is_next = sequence == next_sequence and lowest == run_lowest and name == session
                    if run is None or not is_next or kind != run_kind:
                        if run is not None:
                            yield run
                        run_kind, session, next_sequence, run_lowest = kind, name, sequence, lowest
                        run = PutRun(kind, session, sequence, lowest, [], [], [])
                        requests_, pairs, fingerprints = run[4:]
                    next_sequence += 1
                    requests_.append(request)
                    pairs.append(pair)
                    fingerprints.append(fingerprint)
                    continue
        if run is not None:
            yield run
            run = None
        yield item
    if run is not None:
        yield run
