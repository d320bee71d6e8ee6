"""Groups consecutive puts or appends, as busy clients send them, to execute them together."""

from __future__ import annotations

from itertools import groupby
from typing import Any, Final

from vaultdb.kv.commands import APPEND, KIND_FIELD, PUT, are_plain_puts
from vaultdb.limits import FINGERPRINT_BYTES

BY_SESSION: Final = 1
_BULK_ITEMS_MIN: Final = 5
"""From this length on, it pays to try validating a whole proposal in one call."""


class PutRun:
    """Consecutive requests that are all puts of one key, or all appends. None has a TTL or a lease.

    Either none of them has a deduplication key, or they are numbered consecutively in one session, and have the same
    lowest unacknowledged sequence number.
    """

    def __init__(self, kind: int, *, has_session: bool) -> None:
        self.kind = kind
        """PUT or APPEND."""
        self.has_session = has_session
        self.session = b""
        self.sequence = self.lowest = 0
        """The sequence number of the first request, and the lowest unacknowledged one."""
        self.requests: list[list[Any]] = []
        """Each request as it was proposed."""
        self.pairs: list[list[bytes]] = []
        """[key, value] of each put, or [prefix, value] of each append."""
        self.fingerprints: list[bytes] = []

    def add(self, request: list[Any], pair: list[bytes]) -> bool:
        """Add a request if it continues this run, and return whether it does. `pair` is its `_pair_of`."""
        if request[1][KIND_FIELD] != self.kind or len(request) != 2 + self.has_session:
            return False
        if self.has_session and not self._add_dedup_key(request[2]):
            return False
        self.requests.append(request)
        self.pairs.append(pair)
        return True

    def _add_dedup_key(self, dedup_key: Any) -> bool:
        """Add the fingerprint of a deduplication key if it has the session's next number, and return whether it has."""
        if type(dedup_key) is not list or len(dedup_key) != 5:
            return False
        kind, session, sequence, lowest, fingerprint = dedup_key
        if not (type(kind) is type(sequence) is type(lowest) is int and type(session) is type(fingerprint) is bytes):
            return False
        if kind != BY_SESSION or len(fingerprint) != FINGERPRINT_BYTES:
            return False
        if not self.requests:
            self.session, self.sequence, self.lowest = session, sequence, lowest
        elif sequence != self.sequence + len(self.requests) or lowest != self.lowest or session != self.session:
            return False
        self.fingerprints.append(fingerprint)
        return True


def group_put_runs(requests: list[Any]) -> list[Any]:
    """Return the unvalidated items of a proposal in order, with puts and appends grouped into PutRuns."""
    items: list[Any] = []
    run: PutRun | None = None
    if len(requests) >= _BULK_ITEMS_MIN and are_plain_puts(requests):
        for kind, similar in groupby(requests, type):
            if kind is list:
                run = PutRun(PUT, has_session=False)
                run.requests = [*similar]
                run.pairs = [request[1][1] for request in run.requests]
                items.append(run)
            else:
                items.extend(similar)
        return items
    for request in requests:
        pair = _pair_of(request)
        if pair is None:
            run = None
            items.append(request)
        elif run is None or not run.add(request, pair):
            run = PutRun(request[1][KIND_FIELD], has_session=len(request) > 2)
            if not run.add(request, pair):  # It has an idempotency key, or is malformed.
                run = None
            items.append(request if run is None else run)
    return items


def _pair_of(request: Any) -> list[bytes] | None:
    """Return [key, value] if the request's command is a valid put of one key, or [prefix, value] if it is a valid
    append. Return None for anything else, and if the command has a TTL or a lease.
    """
    if type(request) is not list or len(request) < 2 or type(request[0]) is not int:
        return None
    command = request[1]
    if type(command) is not list or not command or type(kind := command[KIND_FIELD]) is not int:
        return None
    if kind == PUT and len(command) == 2 and type(command[1]) is list and len(command[1]) == 2:
        pair = command[1]
    elif kind == APPEND and len(command) == 4 and type(ttl_ms := command[3]) is int and not ttl_ms:
        pair = command[1:3]
    else:
        return None
    key, value = pair
    return pair if key and type(key) is bytes and type(value) is bytes else None
