"""Executes commands that read before they write: transactions, increments, appends, and puts with a TTL or lease."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from typing import Any

from vaultdb import decimals, limits
from vaultdb.errors import shown
from vaultdb.kv.commands import (
    APPEND,
    DELETE,
    EQUAL,
    EXISTS,
    EXPIRE,
    GET,
    GET_REVISION,
    GREATER,
    GREATER_OR_EQUAL,
    INCREMENT,
    INTEGER_MAX,
    INTEGER_MIN,
    KIND_FIELD,
    LESS,
    LESS_OR_EQUAL,
    NOT_EQUAL,
    NUMBER,
    OP_KEY_FIELD,
    PAGES,
    PUT,
    RANGE,
    REVISION,
    STATE,
    STORE,
    TXN,
    PagesOp,
    entry_key,
)
from vaultdb.kv.encoding.pages import ID_BYTES, MARKER, has_pages
from vaultdb.kv.execution import tapes
from vaultdb.kv.execution.budget import EntryBudget
from vaultdb.kv.execution.leases import LeaseTable
from vaultdb.kv.execution.page_table import PageTable
from vaultdb.kv.failures import ANSWER_TOO_LARGE, NOT_A_NUMBER, OUT_OF_RANGE, TOO_MUCH_AT_ONCE, CommandFailed
from vaultdb.kv.state.overlay import READ_KEYS, ReplicatedState
from vaultdb.kv.store import (
    BOUND_FIELDS,
    REVISION_FIELD,
    STRING_MARK,
    VALUE_FIELD,
    Versioned,
    root_of,
    root_or_mark,
    stored_bytes,
)
from vaultdb.kv.validation import RawArray
from vaultdb.versions import COMMANDS_WITH_FULL_CHARGES

_DIGITS_MAX = 20
_RANGE_BYTES = 64 * limits.KIB
_RANGE_KEY_BYTES = 512
"""A range comparison is charged as reading this much for the range and for each key, in addition to the keys and values
themselves. Even an empty range causes work, because RocksDB has to skip recent tombstones.
"""
_RANGE_STEP_KEYS_MAX = 128
"""Listing keys makes RocksDB read their values too, so a range is listed in growing steps, each of which is charged."""
_OPERATORS: dict[int, Callable[[Any, Any], bool]] = {
    EQUAL: operator.eq,
    NOT_EQUAL: operator.ne,
    LESS: operator.lt,
    GREATER: operator.gt,
    LESS_OR_EQUAL: operator.le,
    GREATER_OR_EQUAL: operator.ge,
}


class PendingTransaction:
    """Collects changes that are committed together, or not at all if one of them fails."""

    _page_ops: list[PagesOp] | None = None
    _changes_owners = False
    """Whether a collection is created, moved or deleted, or gets its first page."""

    def __init__(
        self,
        state: ReplicatedState,
        leases: LeaseTable,
        pages: PageTable,
        budget: EntryBudget,
        answer_bytes_max: int = 0,
    ) -> None:
        self._state = state
        self._leases = leases
        self._pages = pages
        self._budget = budget
        self._answer_bytes_left = answer_bytes_max
        self._read_bytes = 0
        self._seen: dict[bytes, Versioned | None] = {}
        """The current values of the keys that were read or changed."""
        self._prefetched: dict[bytes, Versioned | None] = {}
        """Values that were read ahead. They count against the entry's read limit only when they are used."""
        self._changes: dict[bytes, Versioned | None] = {}
        self._leases_seen: set[int] = set()
        self._has_renewals = False
        self._appended: dict[bytes, int] = {}
        """For each prefix that this transaction has appended a numbered key to, the number of the last such key."""

    def commit(self) -> int:
        """Apply the changes, if there are any, as the next revision, and return the number of changed keys.

        If a lease would exceed its limits, raise CommandFailed without changing anything.
        """
        changes = self._changes
        if changes:
            self._leases.rebind(changes)
            if self._changes_owners:
                self._pages.update_owners(changes)
            if self._has_renewals:
                changes = self._without_renewals()
            if self._appended:
                tapes.store_last_numbers(self._state, self._appended)
            if changes:
                self._state.commit_revision(changes)
        if self._page_ops:
            self._pages.write(self._page_ops)
        return len(changes)

    def put(self, key: bytes, value: bytes, ttl_ms: int = 0, lease: int = 0) -> None:
        revision = self._state.revision + 1
        if ttl_ms:
            self._changes[key] = self._seen[key] = (value, revision, self._state.clock_ms + ttl_ms, 0)
        elif lease:
            if lease not in self._leases_seen:
                self._leases.require(lease)
                self._leases_seen.add(lease)
            self._changes[key] = self._seen[key] = (value, revision, 0, lease)
        else:
            self._changes[key] = self._seen[key] = (value, revision)

    def store(self, key: bytes, value: bytes, root: bytes, ttl_ms: int, deadline_ms: int, lease: int) -> None:
        """Execute a StoreOp."""
        if root and root != STRING_MARK:
            old = root_of(self._get(key))
            self._changes_owners |= old[:ID_BYTES] != root[:ID_BYTES] or has_pages(root) > has_pages(old)
        self.put(key, value, ttl_ms, lease)
        if root or deadline_ms:
            bound = (value, self._state.revision + 1, self._state.clock_ms + ttl_ms if ttl_ms else deadline_ms, lease)
            self._changes[key] = self._seen[key] = (*bound, root) if root else bound

    def change_pages(self, op: PagesOp) -> None:
        self._pages.check(op)
        if self._page_ops is None:
            self._page_ops = []
        self._page_ops.append(op)

    def delete(self, key: bytes) -> int:
        """Delete the key. Return 1 if it existed, else 0."""
        if (versioned := self._get(key)) is None:
            return 0
        if root_of(versioned):
            self._changes_owners = True
        self._changes[key] = self._seen[key] = None
        return 1

    def expire(self, key: bytes, ttl_ms: int) -> int:
        """Set the key's TTL, or remove it if `ttl_ms` is 0. Return 1 if the key exists, else 0."""
        versioned = self._get(key)
        if versioned is None:
            return 0
        value, revision = versioned[VALUE_FIELD], versioned[REVISION_FIELD]
        bound, root = (value, revision, ttl_ms and self._state.clock_ms + ttl_ms, 0), root_or_mark(versioned)
        renewed: Versioned = (*bound, root) if root else bound if ttl_ms else (value, revision)
        self._changes[key] = self._seen[key] = renewed
        self._has_renewals = True
        return 1

    def get(self, key: bytes) -> list[Any] | None:
        """Return [value, revision] of the key, or None if it does not exist."""
        versioned = self._get(key)
        if versioned is None:
            return None
        self._answer_bytes_left -= len(versioned[VALUE_FIELD])
        if self._answer_bytes_left < 0:
            raise CommandFailed(ANSWER_TOO_LARGE)
        self._charge(len(versioned[VALUE_FIELD]))
        if root := root_or_mark(versioned):
            return [*versioned[:2], 0, 0, root if root == STRING_MARK else b""]
        return [*versioned[:2]]

    def get_revision(self, key: bytes) -> int:
        """Return the revision of the key, or 0 if it does not exist."""
        versioned = self._get(key)
        return 0 if versioned is None else versioned[REVISION_FIELD]

    def increment(self, key: bytes, delta: int | bytes, minimum: Any, maximum: Any) -> int | str:
        """Add `delta` and return the sum. The bounds have the type of `delta`. The key keeps its deadline or lease."""
        versioned = self._get(key)
        if root_of(versioned):
            message = f"{shown(key)} is a Redis collection, not a number"
            raise CommandFailed(NOT_A_NUMBER, message, key=key, collection=True)
        stored = b"0" if versioned is None else versioned[VALUE_FIELD]
        if isinstance(delta, bytes):
            total: int | str = _add_decimal(key, stored, delta, minimum, maximum)
        else:
            total = _add_integer(key, stored, delta, minimum, maximum)
        value, revision = str(total).encode(), self._state.revision + 1
        if versioned is not None and len(versioned) == BOUND_FIELDS:
            _, _, deadline_ms, lease = versioned
            self._changes[key] = self._seen[key] = (value, revision, deadline_ms, lease)
        else:
            self._changes[key] = self._seen[key] = (value, revision)
        return total

    def append(self, prefix: bytes, value: bytes, ttl_ms: int) -> int:
        """Store `value` under the next key in the sequence of numbered keys that start with `prefix`, and return the
        key's number.
        """
        number = self.last_number(prefix) + 1
        if number > limits.TAPE_NUMBER_MAX:
            message = f"the tape {shown(prefix)} has reached the highest number, {limits.TAPE_NUMBER_MAX}"
            raise CommandFailed(OUT_OF_RANGE, message, key=prefix)
        self.put(entry_key(prefix, number), value, ttl_ms)
        self._appended[prefix] = number
        return number

    def last_number(self, prefix: bytes) -> int:
        """Return the last number in use in the sequence of numbered keys under `prefix`, including this transaction's
        own writes. The next append gets the number after it.
        """
        number = self._appended.get(prefix) or tapes.counter(self._state, prefix)
        while True:
            number = tapes.last_number(self._state, prefix, number, self._charge)
            if not self._changes or self._changes.get(entry_key(prefix, number + 1)) is None:
                return number
            self._charge(tapes.SEEK_BYTES)
            number += 1  # an earlier operation of this transaction has put that key

    def all_hold(self, compares: Sequence[RawArray]) -> bool:
        """Return whether all comparisons hold. Reading their keys in chunks saves a third of the time."""
        for position, (key, target, relation, operand) in enumerate(compares):
            if position % READ_KEYS == 0 and position + 1 < len(compares) and self._budget.may_prefetch:
                self._prefetch(compares[position : position + READ_KEYS])
            try:
                if not self._holds(key, target, relation, operand):
                    return False
            except CommandFailed as failed:
                raise _labelled(failed, "compare", position, key) from None
        return True

    def _prefetch(self, compares: Sequence[RawArray]) -> None:
        keys = [key for key, target, _, _ in compares if target != RANGE and key not in self._seen]
        self._prefetched = self._state.read_all(keys)
        self._budget.prefetched_bytes += sum(
            [stored_bytes(found) for found in self._prefetched.values() if found is not None]
        )

    def _holds(self, key: bytes, target: int, relation: int, operand: Any) -> bool:
        if target == RANGE:
            return self._is_unchanged(key, *operand)
        versioned = self._get(key)
        if target == EXISTS:
            return (versioned is not None) is operand
        if target == STATE:
            return versioned is not None and [*versioned[REVISION_FIELD:4]] == operand
        if target == REVISION:
            return _OPERATORS[relation](0 if versioned is None else versioned[REVISION_FIELD], operand)
        if versioned is None:
            return relation == NOT_EQUAL
        if target == NUMBER:
            return _OPERATORS[relation](_parse_decimal(key, versioned[VALUE_FIELD]), decimals.parse(operand))
        is_type_test = operand == MARKER and root_of(versioned)
        return _OPERATORS[relation](MARKER if is_type_test else versioned[VALUE_FIELD], operand)

    def _is_unchanged(self, start: bytes, end: bytes, count: int, revision: int) -> bool:
        """Return whether a range has exactly `count` keys, none of which was written after `revision`.

        This reads the keys themselves and not the history, of which each replica keeps a different amount.
        """
        self._charge(_RANGE_BYTES + count * _RANGE_KEY_BYTES)
        end = end or limits.KEYS_END
        if self._state.in_use.commands < COMMANDS_WITH_FULL_CHARGES:
            return self._is_unchanged_in_version_6(start, end, count, revision)
        step = READ_KEYS
        while start < end:
            keys = self._state.keys_in(start, end, min(step, count + 1))
            self._charge(sum(map(len, keys)))
            count -= len(keys)
            if max(self._newest_revisions(keys), default=0) > revision or count < 0:
                return False
            if len(keys) < step:
                break
            start, step = keys[-1] + b"\x00", min(2 * step, _RANGE_STEP_KEYS_MAX)
        return count == 0

    def _is_unchanged_in_version_6(self, start: bytes, end: bytes, count: int, revision: int) -> bool:
        """Compare a range without charging the values after a difference, as the entries of that version require."""
        keys = self._state.keys_in(start, end, count + 1) if start < end else []
        self._charge(sum(map(len, keys)))
        return len(keys) == count and all(newest <= revision for newest in self._newest_revisions(keys))

    def _newest_revisions(self, keys: Sequence[bytes]) -> Iterator[int]:
        """Read and charge existing keys in chunks, and yield the highest revision in each chunk."""
        for at in range(0, len(keys), READ_KEYS):
            found = [one for one in self._state.read_all(keys[at : at + READ_KEYS]).values() if one is not None]
            self._charge(sum(map(stored_bytes, found)))
            yield max([versioned[REVISION_FIELD] for versioned in found], default=0)

    def execute_op(self, op: RawArray) -> Any:
        """Execute one operation of a transaction, and return its result."""
        kind, key = op[KIND_FIELD], op[OP_KEY_FIELD]
        if kind == PUT:
            return self.put(key, op[2]) if len(op) == 3 else self.put(*op[1:])
        if kind == INCREMENT:
            _, _, delta, minimum, maximum = op
            return self.increment(key, delta, minimum, maximum)
        if kind == DELETE:
            return self.delete(key)
        if kind == GET:
            return self.get(key)
        if kind == GET_REVISION:
            return self.get_revision(key)
        if kind == STORE:
            return self.store(*op[1:])
        if kind == PAGES:
            return self.change_pages(PagesOp._make(op))
        if kind == EXPIRE:
            return self.expire(*op[1:])
        if kind == APPEND:
            return self.append(*op[1:])
        return self.last_number(key)

    def _without_renewals(self) -> dict[bytes, Versioned | None]:
        """Store the changes that only alter a key's TTL, which create no revision. Return the remaining changes."""
        current = self._state.revision
        renewed = {key: new for key, new in self._changes.items() if new is not None and new[REVISION_FIELD] <= current}
        self._state.update_bindings(renewed)
        return {key: new for key, new in self._changes.items() if key not in renewed}

    def _get(self, key: bytes) -> Versioned | None:
        if key in self._seen:
            return self._seen[key]
        self._budget.charge_read()
        versioned = self._seen[key] = self._prefetched[key] if key in self._prefetched else self._state.read(key)
        if versioned is not None:
            self._charge(stored_bytes(versioned))
        return versioned

    def _charge(self, size_bytes: int) -> None:
        """Count a value against the read limit of the current log entry, or raise CommandFailed.

        A command that exceeds the limit all by itself fails with ANSWER_TOO_LARGE, since a retry could not succeed.
        """
        self._read_bytes += size_bytes
        if self._read_bytes > limits.ENTRY_READ_BYTES_MAX + self._budget.extra_bytes:
            if self._state.in_use.commands >= COMMANDS_WITH_FULL_CHARGES:
                self._budget.read_bytes += size_bytes
            raise CommandFailed(ANSWER_TOO_LARGE)
        self._budget.charge_read(size_bytes)


def execute_transaction(
    transaction: PendingTransaction, compares: list[RawArray], then: list[RawArray], otherwise: list[RawArray]
) -> tuple[int, list[Any]]:
    """Execute a valid transaction. Return the number of changed keys, and [whether the comparisons held, results].

    If the transaction fails, raise CommandFailed without changing anything.
    """
    succeeded = transaction.all_hold(compares)
    results: list[Any] = []
    for op in then if succeeded else otherwise:
        try:
            results.append(transaction.execute_op(op))
        except CommandFailed as failed:
            # A lone GET_REVISION marks a conditional write, whose client sent no list of operations to refer to.
            if succeeded and len(otherwise) == 1 and otherwise[0][KIND_FIELD] == GET_REVISION:
                raise
            raise _labelled(failed, "then" if succeeded else "else", len(results), op[OP_KEY_FIELD]) from None
    return transaction.commit(), [succeeded, results]


def keys_expected_missing(requests: list[Any]) -> list[bytes]:
    """Return the keys that transactions check for absence in their first comparison. `requests` is unvalidated."""
    keys: dict[bytes, None] = {}
    for request in requests:
        try:
            if type(request) is list and (command := request[1])[KIND_FIELD] == TXN and command[1]:
                key, target, _, operand = command[1][0]
                if not operand and target in (EXISTS, REVISION) and type(key) is bytes:
                    keys[key] = None
        except (LookupError, TypeError, ValueError):
            continue  # The request is refused when it is applied.
    return list(keys)


def _labelled(failed: CommandFailed, name: str, position: int, key: bytes) -> CommandFailed:
    """Label a failure with its position in the list called `name`, unless it concerns the whole entry."""
    return failed if failed.code == TOO_MUCH_AT_ONCE else failed.in_operation(f"{name}[{position}]", key)


def _parse_integer(key: bytes, value: bytes) -> int:
    digits = value.removeprefix(b"-")
    if digits.isdigit() and len(digits) <= _DIGITS_MAX:
        number = int(value)
        if INTEGER_MIN <= number <= INTEGER_MAX:
            return number
    message = f"the value of {shown(key)} is {shown(value)}, which is not a signed 64-bit integer"
    raise CommandFailed(NOT_A_NUMBER, message, key=key)


def _parse_decimal(key: bytes, value: bytes) -> Decimal:
    number = decimals.parse(value)
    if number is None:
        message = f"the value of {shown(key)} is {shown(value)}, which is not a decimal number"
        raise CommandFailed(NOT_A_NUMBER, message, key=key)
    return number


def _add_integer(key: bytes, stored: bytes, delta: int, minimum: int | None, maximum: int | None) -> int:
    current = _parse_integer(key, stored)
    total = current + delta
    if total < (lower := INTEGER_MIN if minimum is None else minimum):
        raise _out_of_range(key, current, delta, total, "min", lower)
    if total > (upper := INTEGER_MAX if maximum is None else maximum):
        raise _out_of_range(key, current, delta, total, "max", upper)
    return total


def _add_decimal(key: bytes, stored: bytes, delta: bytes, minimum: bytes | None, maximum: bytes | None) -> str:
    text = decimals.add(_parse_decimal(key, stored), Decimal(delta.decode()))
    if text is None:
        message = f"the exact sum for {shown(key)} would be longer than the limit of {decimals.BYTES_MAX} characters"
        raise CommandFailed(OUT_OF_RANGE, message, key=key)
    total = text.decode()
    for name, bound, exceeds in (("min", minimum, operator.lt), ("max", maximum, operator.gt)):
        if bound is not None and exceeds(Decimal(total), Decimal(bound.decode())):
            raise _out_of_range(key, stored.decode(), delta.decode(), total, name, bound.decode())
    return total


def _out_of_range(
    key: bytes, current: int | str, delta: int | str, total: int | str, name: str, bound: int | str
) -> CommandFailed:
    calculation = f"{current} + {delta}".replace("+ -", "- ")
    side = "below" if name == "min" else "above"
    message = f"{shown(key)} would be {total} ({calculation}), which is {side} the {name} of {bound}"
    return CommandFailed(OUT_OF_RANGE, message, key=key, value=current, by=delta, **{name: bound})
