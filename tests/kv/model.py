"""A reference model of docs/developing/data-model.md on plain dictionaries, without batching, storage or indexes.

It is meant to be obviously correct, so it is slow and does not limit the number of expiries per entry. Pages are
invisible to commands, so it leaves them out.
"""

from __future__ import annotations

import pickle
import re
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any

from vaultdb import limits
from vaultdb.kv import commands as c
from vaultdb.kv.encoding import rows
from vaultdb.kv.execution import deduplication

DONE, REFUSED, FAILED = 0, 1, 2


class CommandFailed(Exception):
    pass


@dataclass
class Item:
    value: bytes
    revision: int
    deadline: int = 0
    lease: int = 0
    root: bytes = b""


@dataclass
class Lease:
    ttl: int
    deadline: int


@dataclass
class Session:
    ttl: int
    used: int
    lowest: int = 1
    answers: dict[int, tuple[bytes, list[Any]]] = field(default_factory=dict)

    @property
    def deadline(self) -> int:
        return self.used + self.ttl + self.ttl // 8


@dataclass
class State:
    data: dict[bytes, Item] = field(default_factory=dict)
    leases: dict[int, Lease] = field(default_factory=dict)
    sessions: dict[bytes, Session] = field(default_factory=dict)
    tapes: dict[bytes, int] = field(default_factory=dict)
    touched: dict[bytes, bool] = field(default_factory=dict)
    """Keys that this command has written or removed (True) or only renewed (False), in the order of their first use."""


def _weight(kept: tuple[int, bytes, list[Any]]) -> int:
    """Return the weight of a stored result towards IDEMPOTENCY_KEYS_MAX, which depends on its size."""
    deadline, fingerprint, answer = kept
    return 1 + len(rows.pack_answer(fingerprint, answer, deadline)) // deduplication.WEIGHT_BYTES


class Model:
    def __init__(self, version: int = 2) -> None:
        """`version` is the command format version in use."""
        self.version = version
        self.state = State()
        self.keys: dict[bytes, tuple[int, bytes, list[Any]]] = {}
        """The (deadline, fingerprint, result) of each idempotency key."""
        self.clock = 0
        self.revision = 0
        self.events: list[tuple[Any, ...]] = []

    def begin(self, stamp: int) -> None:
        self.clock = max(self.clock, stamp)
        state = self.state
        gone = sorted((item.deadline, key) for key, item in state.data.items() if 0 < item.deadline <= self.clock)
        ended = sorted((lease.deadline, name) for name, lease in state.leases.items() if lease.deadline <= self.clock)
        order: list[tuple[int, bytes, list[bytes]]] = [(deadline, b"d", [key]) for deadline, key in gone]
        order += [(deadline, b"l", self._members(name)) for deadline, name in ended]
        order.sort(key=lambda one: one[:2])
        if self.version < 4:
            self._remove([key for _, _, keys in order for key in keys])
        else:
            for letter, why in ((b"d", 1), (b"l", 2)):
                self._remove([key for _, kind, keys in order for key in keys if kind == letter], why)
        for _, name in ended:
            del state.leases[name]
        for session_name in [name for name, session in state.sessions.items() if session.deadline <= self.clock]:
            del state.sessions[session_name]
        for name_ in [name for name, (deadline, *_) in self.keys.items() if deadline <= self.clock]:
            del self.keys[name_]

    def next_due(self) -> int:
        """Return the earliest deadline, or 0 if there is none."""
        state = self.state
        deadlines = [item.deadline for item in state.data.values() if item.deadline]
        deadlines += [lease.deadline for lease in state.leases.values()]
        deadlines += [session.deadline for session in state.sessions.values()]
        deadlines += [deadline for deadline, *_ in self.keys.values()]
        return min(deadlines, default=0)

    def deadlines(self) -> set[tuple[bytes, bytes, int]]:
        """Return (letter, name, deadline) for every idempotency key, lease and session."""
        state = self.state
        found = {(b"k", name, deadline) for name, (deadline, *_) in self.keys.items()}
        found |= {(b"l", name.to_bytes(8, "big"), lease.deadline) for name, lease in state.leases.items()}
        return found | {(b"s", name, session.deadline) for name, session in state.sessions.items()}

    def apply(self, command: Any, once: Any, *, is_whole: bool) -> list[Any]:
        """Execute a request, and return its result without the leading request number."""
        if not is_whole:
            return [REFUSED, self.revision, 0]
        if once is None:
            return self._shown(self._execute(command), replayed=False)
        try:
            answer = self._find(once)
        except CommandFailed as failed:
            return [FAILED, self.revision, 0, failed.args[0], False]
        if answer is not None:
            return [*answer, True]
        answer = self._execute(command)
        if answer[0] == FAILED and answer[3] == "too_many":
            return self._shown(answer, replayed=False)
        if once[0] == 0:
            if sum(map(_weight, self.keys.values())) >= limits.IDEMPOTENCY_KEYS_MAX:
                del self.keys[min(self.keys, key=lambda name: (self.keys[name][0], name))]
            self.keys[once[1]] = (self.clock + limits.IDEMPOTENCY_TTL_MS, once[2], answer)
        elif once[1] in self.state.sessions:
            self.state.sessions[once[1]].answers[once[2]] = (once[4], answer)
        return self._shown(answer, replayed=False)

    def _shown(self, answer: list[Any], *, replayed: bool) -> list[Any]:
        return answer[:3] if answer[3] is None and not replayed else [*answer, replayed]

    def _find(self, once: list[Any]) -> list[Any] | None:
        if once[0] == 0:
            if once[1] not in self.keys:
                return None
            _, fingerprint, answer = self.keys[once[1]]
            if fingerprint != once[2]:
                raise CommandFailed("idempotency_mismatch")
            return answer
        _, name, sequence, lowest, fingerprint = once
        if name not in self.state.sessions:
            raise CommandFailed("session_not_found")
        session = self.state.sessions[name]
        lowest = max(lowest, session.lowest)
        if sequence < lowest or sequence >= lowest + limits.SESSION_WINDOW:
            raise CommandFailed("sequence_not_open")
        kept = session.answers.get(sequence)
        if kept is not None and kept[0] != fingerprint:
            raise CommandFailed("idempotency_mismatch")
        session.lowest = lowest
        session.answers = {number: kept for number, kept in session.answers.items() if number >= lowest}
        if self.clock - session.used > session.ttl // 8:
            session.used = self.clock
        return None if kept is None else kept[1]

    def _execute(self, command: Any) -> list[Any]:
        """Execute a command atomically, and return [outcome, revision, count, body]."""
        before = pickle.dumps(self.state)  # This is much faster than a deep copy.
        self.state.touched = {}
        try:
            body = self._run(command)
            for name in self.state.leases:
                if len(self._members(name)) > limits.LEASE_KEYS_MAX:
                    raise CommandFailed("lease_full")
        except CommandFailed as failed:
            self.state = pickle.loads(before)
            return [FAILED, self.revision, 0, failed.args[0]]
        touched = [key for key, is_written in self.state.touched.items() if is_written]
        self._record(touched, 3 if command[0] == c.LEASE_REVOKE else 0)
        return [DONE, self.revision, len(touched), body]

    def _run(self, command: Any) -> Any:
        state = self.state
        kind, *operands = command
        if kind == c.PUT:
            flat, ttl, lease = (*operands, 0, 0)[:3]
            for at in range(0, len(flat), 2):
                self._op([c.PUT, flat[at], flat[at + 1], ttl, lease])
        elif kind == c.DELETE:
            for key in operands[0]:
                self._op([c.DELETE, key])
        elif kind == c.TXN:
            compares, then, otherwise = operands
            succeeded = all(self._holds(*compare) for compare in compares)
            return [succeeded, [self._op(op) for op in (then if succeeded else otherwise)]]
        elif kind in (c.INCREMENT, c.APPEND):
            return self._op(command)
        elif kind == c.DELETE_RANGE:
            start, end, limit = operands
            found = sorted(key for key in state.data if key >= start and (end == b"" or key < end))
            for key in found[:limit]:
                self._op([c.DELETE, key])
            return len(found) > limit
        elif kind == c.LEASE_GRANT:
            name, ttl = operands
            if name in state.leases:
                raise CommandFailed("lease_exists")
            if len(state.leases) == limits.LEASES_MAX:
                raise CommandFailed("too_many")
            state.leases[name] = Lease(ttl, self.clock + ttl)
            return ttl
        elif kind == c.LEASE_KEEP:
            lease_ = self._lease(operands[0])
            lease_.deadline = self.clock + lease_.ttl
            return lease_.ttl
        elif kind == c.LEASE_REVOKE:
            self._lease(operands[0])
            for key in self._members(operands[0]):
                self._op([c.DELETE, key])
            del state.leases[operands[0]]
        elif kind == c.SESSION_OPEN:
            session_name, ttl = operands
            if session_name in state.sessions:
                raise CommandFailed("session_exists")
            if len(state.sessions) == limits.SESSIONS_MAX:
                raise CommandFailed("too_many")
            state.sessions[session_name] = Session(ttl, self.clock)
        elif operands[0] not in state.sessions:
            raise CommandFailed("session_not_found")
        elif kind == c.SESSION_KEEP:
            state.sessions[operands[0]].used = self.clock
        else:
            del state.sessions[operands[0]]
        return None

    def _op(self, op: Any) -> Any:
        state = self.state
        kind, key, *operands = op
        revision = self.revision + 1
        item = state.data.get(key)
        if kind == c.GET:
            return None if item is None else [item.value, item.revision, *([0, 0, b""] if item.root else [])]
        if kind == c.GET_REVISION:
            return 0 if item is None else item.revision
        if kind == c.PAGES:
            return None
        if kind == c.LAST:
            return self._last_number(key)
        if kind == c.APPEND:
            number = state.tapes[key] = self._last_number(key) + 1
            self._op([c.PUT, b"%b%020d" % (key, number), *operands])
            return number
        if kind == c.EXPIRE:
            if item is not None:
                (ttl,) = operands
                state.data[key] = Item(item.value, item.revision, self.clock + ttl if ttl else 0, 0, item.root)
                state.touched.setdefault(key, False)
            return int(item is not None)
        if kind == c.DELETE:
            if item is None:
                return 0
            del state.data[key]
        elif kind == c.PUT:
            value, ttl, lease = (*operands, 0, 0)[:3]
            if lease:
                self._lease(lease)
            state.data[key] = Item(value, revision, self.clock + ttl if ttl else 0, lease)
        elif kind == c.STORE:
            value, root, ttl, deadline, lease = operands
            if lease:
                self._lease(lease)
            state.data[key] = Item(value, revision, self.clock + ttl if ttl else deadline, lease, root)
        else:
            delta, minimum, maximum = operands
            total = delta
            if item is not None:
                if not re.fullmatch(rb"-?[0-9]{1,20}", item.value) or not -(2**63) <= int(item.value) < 2**63:
                    raise CommandFailed("not_a_number")
                total += int(item.value)
            bounds = [-(2**63), 2**63 - 1]
            for place, bound in enumerate((minimum, maximum)):
                bounds[place] = bounds[place] if bound is None else bound
            if not bounds[0] <= total <= bounds[1]:
                raise CommandFailed("out_of_range")
            old = item or Item(b"", 0)
            state.data[key] = Item(str(total).encode(), revision, old.deadline, old.lease)
            state.touched[key] = True
            return total
        state.touched[key] = True
        return 1 if kind == c.DELETE else None

    def _last_number(self, prefix: bytes) -> int:
        """Return the tape's last number. Entries that were put directly count only on a new tape, or if one has the
        next number.
        """
        found = [int(key[-20:]) for key in self.state.data if re.fullmatch(prefix + rb"\d{20}", key)]
        last = self.state.tapes.get(prefix, 0)
        return max(found, default=0) if not last or last + 1 in found else last

    def _holds(self, key: bytes, target: int, relation: int, operand: Any) -> bool:
        item = self.state.data.get(key)
        if target == c.EXISTS:
            return bool(operand == (key in self.state.data))
        if target == c.STATE:
            bound = (
                [] if item is None or not (item.deadline or item.lease or item.root) else [item.deadline, item.lease]
            )
            return item is not None and bool(operand == [item.revision, *bound])
        if target in (c.VALUE, c.NUMBER) and item is None:
            return relation == c.NOT_EQUAL
        actual: Any = (item.revision if item else 0) if target == c.REVISION else item.value if item else b""
        if target == c.NUMBER:
            try:
                actual, operand = Fraction(actual.decode()), Fraction(operand.decode())
            except ValueError:
                raise CommandFailed("not_a_number") from None
        return bool([actual == operand, actual != operand, actual < operand, actual > operand][relation])

    def _lease(self, name: int) -> Lease:
        if name not in self.state.leases:
            raise CommandFailed("lease_not_found")
        return self.state.leases[name]

    def _members(self, name: int) -> list[bytes]:
        return sorted(key for key, item in self.state.data.items() if item.lease == name)

    def _remove(self, keys: list[bytes], why: int = 0) -> None:
        for key in keys:
            del self.state.data[key]
        self._record(keys, why)

    def _record(self, touched: list[bytes], why: int) -> None:
        if touched:
            self.revision += 1
            flat: list[bytes | None] = []
            for key in touched:
                item = self.state.data.get(key)
                flat += [key, None if item is None else item.value]
            items = map(self.state.data.get, touched)
            bound = [at for at, item in enumerate(items) if item and (item.deadline or item.lease)]
            rest = [why] if why and self.version >= 4 else [None, bound] if bound and self.version >= 5 else []
            self.events.append((self.revision, self.clock, flat, *rest))
