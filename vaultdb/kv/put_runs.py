"""Groups the consecutively numbered puts or appends of one session, as a busy client sends them, to execute them
together.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from vaultdb.kv.commands import APPEND, PUT
from vaultdb.limits import FINGERPRINT_BYTES

BY_SESSION = 1


class PutRun(NamedTuple):
    """Consecutive single-key puts of one session, or consecutive appends, all without a TTL and with the same lowest
    unacknowledged sequence number.
    """

    kind: int
    """PUT or APPEND."""
    session: bytes
    sequence: int
    """The sequence number of the first put."""
    lowest: int
    requests: list[int]
    pairs: list[list[bytes]]
    """[key, value] of each put, or [prefix, value] of each append."""
    fingerprints: list[bytes]

    def as_requests(self) -> Iterator[tuple[int, list[Any], list[Any]]]:
        """Yield (request, command, dedup_key) for each put, as it was proposed."""
        for offset, (request, pair, fingerprint) in enumerate(
            zip(self.requests, self.pairs, self.fingerprints, strict=True)
        ):
            command = [PUT, pair] if self.kind == PUT else [APPEND, *pair, 0]
            yield request, command, [BY_SESSION, self.session, self.sequence + offset, self.lowest, fingerprint]


def group_put_runs(requests: list[Any]) -> Iterator[Any]:
    """Yield the requests in order, with puts and appends grouped into PutRuns where possible."""
    run: PutRun | None = None
    run_kind, session, next_sequence, run_lowest = 0, b"", 0, 0
    for item in requests:
        if type(item) is list and len(item) == 3:
            request, command, dedup_key = item
            if type(request) is int and type(command) is list and type(dedup_key) is list and len(dedup_key) == 5:
                if len(command) == 2:
                    kind, pair = command
                    is_plain = kind == PUT
                elif is_plain := len(command) == 4:
                    kind, *pair, ttl_ms = command
                    is_plain = kind == APPEND and ttl_ms == 0 and type(ttl_ms) is int
                dedup_kind, name, sequence, lowest, fingerprint = dedup_key
                if (
                    is_plain
                    and type(kind) is int
                    and type(pair) is list
                    and len(pair) == 2
                    and pair[0]
                    and type(pair[0]) is bytes
                    and type(pair[1]) is bytes
                    and dedup_kind == BY_SESSION
                    and type(dedup_kind) is int
                    and type(name) is bytes
                    and type(sequence) is int
                    and type(lowest) is int
                    and type(fingerprint) is bytes
                    and len(fingerprint) == FINGERPRINT_BYTES
                ):
                    if (
                        run is None
                        or sequence != next_sequence
                        or lowest != run_lowest
                        or name != session
                        or kind != run_kind
                    ):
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
