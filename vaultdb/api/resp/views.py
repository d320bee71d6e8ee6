"""The keys of a command, or of a transaction: as they were read, and as the commands so far have left them. Pure.

Commands that have no equal in the state machine are carried out on a view. Their changes then become a transaction that
holds only if every key is still as it was read.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.api.access.rights import message_key
from vaultdb.api.node.node import Node
from vaultdb.api.requests.results import Values, Versioned, WriteResult
from vaultdb.api.resp.arguments import integer
from vaultdb.api.resp.plans import Look, Plan
from vaultdb.api.resp.replies import OVERFLOW, Refusal, Reply
from vaultdb.kv import commands, hashes
from vaultdb.versions import COMMANDS_WITH_AUTHORS, FIRST

TOO_LONG = f"ERR string exceeds maximum allowed size ({limits.VALUE_BYTES_MAX} bytes)"


class TimeWanted(Exception):
    """The command can only be carried out on a view that knows the log time."""


class Item(NamedTuple):
    value: bytes
    ttl_ms: int = 0
    """From now on; 0: see the others."""
    deadline_ms: int = 0
    """The log time at which it expires, as it was read."""
    lease: int = 0


State = tuple[int, ...]
"""What changes whenever a key does: its revision, 0 if there is none, and deadline and lease if it is bound to one."""


class View:
    count_subscribers: Callable[[bytes], int] = staticmethod(lambda _: 0)

    def __init__(
        self,
        found: Mapping[bytes, Versioned | None],
        wall_ms: int,
        log_ms: int | None = None,
        in_use: int = FIRST.commands,
    ) -> None:
        """`log_ms`: the log time, or less; it is only needed where a key that was read has a ttl. `in_use`: the version
        of the commands.
        """
        self.wall_ms = wall_ms
        self._found = found
        self._log_ms = log_ms
        self._in_use = in_use
        self._changes: dict[bytes, Item | None] = {}
        self._renewed: set[bytes] = set()
        """Those of them whose value is as it was, and was not written."""
        self._published: dict[bytes, int] = {}
        """The number of messages on each channel."""
        self._hashes: dict[bytes, hashes.Hash | None] = {}
        """The values that were decoded; None if one is not a hash."""
        self._unencoded: dict[bytes, hashes.Hash] = {}
        """Changed hashes, whose values in `_changes` are out of date. They are encoded when the value is needed."""

    def knows(self, key: bytes) -> bool:
        """Whether the key was read or written. Any other key can only be overwritten."""
        return key in self._found or key in self._changes

    def get(self, key: bytes) -> Item | None:
        item = self.peek(key)
        if item is not None and key in self._unencoded:
            item = self._changes[key] = item._replace(value=hashes.encoded(self._unencoded.pop(key).fields))
        return item

    def peek(self, key: bytes) -> Item | None:
        """Like `get`, for callers that do not use the value: that of a hash may be out of date."""
        if key in self._changes:
            return self._changes[key]
        found = self._found[key]
        return None if found is None else Item(found[0], 0, *found[2:])

    def value(self, key: bytes) -> bytes | None:
        item = self.get(key) if key in self._changes else self._found[key]
        return None if item is None else item[0]

    def hash(self, key: bytes) -> hashes.Hash | None:
        """The hash, which is empty if the key is missing, or None if the value is not a hash. Call `put_hash` after
        changing it.
        """
        if key not in self._hashes:
            value = self.value(key)
            if value is None:
                self._hashes[key] = hashes.Hash({})
            else:
                fields = hashes.decoded(value)
                self._hashes[key] = None if fields is None else hashes.Hash(fields, len(value))
        return self._hashes[key]

    def put_hash(self, key: bytes, changed: hashes.Hash) -> None:
        """The key keeps its ttl, and is deleted with its last field."""
        if changed.fields:
            self._change(key, self.peek(key) or Item(b""))
            self._hashes[key] = self._unencoded[key] = changed
        else:
            self.delete(key)

    def ttl_ms(self, item: Item) -> int | None:
        """The time that it has left; None: it does not expire by itself. Raises TimeWanted."""
        if item.ttl_ms or not item.deadline_ms:
            return item.ttl_ms or None
        if self._log_ms is None:
            raise TimeWanted
        return max(1, item.deadline_ms - self._log_ms)

    def put(self, key: bytes, item: Item) -> None:
        """Raises Refusal for a value that is too long, BadRequest or TooLarge for a key."""
        check(key, item.value)
        self._change(key, item)

    def _change(self, key: bytes, item: Item | None) -> None:
        self._changes[key] = item
        self._renewed.discard(key)
        self._hashes.pop(key, None)
        self._unencoded.pop(key, None)

    def expire(self, key: bytes, item: Item, ttl_ms: int) -> None:
        """Let a key that is there live for so long from now on; 0: until it is deleted."""
        if key not in self._changes:
            self._renewed.add(key)
        self._changes[key] = Item(item.value, ttl_ms)

    def delete(self, key: bytes) -> bool:
        """Whether it was there."""
        if self.peek(key) is None:
            return False
        self._change(key, None)
        return True

    def add(self, key: bytes, delta: int) -> int:
        """The sum of a number and `delta`. The key keeps its ttl. Raises Refusal."""
        item = self.get(key) or Item(b"0")
        total = integer(item.value) + delta
        if not commands.INTEGER_MIN <= total <= commands.INTEGER_MAX:
            raise Refusal(OVERFLOW)
        self.put(key, item._replace(value=b"%d" % total))
        return total

    def carry_out(self, plan: Plan) -> Reply:
        """Do here, and answer, what the state machine would. Raises Refusal, BadRequest or TooLarge."""
        if isinstance(plan, Look):
            return plan.answer_from([self._operate(commands.GET, key) for key in plan.keys])
        if plan.is_conditional:
            _, compares, _, otherwise = plan.command
            if not all((self.get(key) is not None) is exists for key, _, _, exists in compares):
                return plan.answer(WriteResult(0, 0, body=[False, [self._operate(*op) for op in otherwise]]))
        return plan.answer_from([self._operate(*op) for op in plan.operations()])

    def _operate(self, kind: int, key: bytes, *operands: Any) -> Any:
        """The result of one operation of a transaction."""
        if kind == commands.GET:
            value = self.value(key)
            return None if value is None else [value, 0]
        if kind == commands.DELETE:
            return int(self.delete(key))
        if kind == commands.INCREMENT:
            return self.add(key, operands[0])
        assert kind == commands.PUT, f"no command for keys is planned with {kind}"
        return self.put(key, Item(*operands[:2]))

    def publish(self, channel: bytes, message: bytes) -> int:
        """Send a message with the changes. Returns the number of subscribers at this node. Raises as `put`."""
        number = self._published.get(channel, 0)
        self.put(message_key(channel, number), Item(message))
        self._published[channel] = number + 1
        return self.count_subscribers(channel)

    def transaction(self) -> commands.Command | None:
        """A command that makes the changes if no key that was read has changed since; None: there are none. Raises
        TimeWanted, or TooLarge.
        """
        ops = []
        for key in self._changes:
            item = self.get(key)
            if item is not None and key in self._renewed and self._in_use >= COMMANDS_WITH_AUTHORS:
                ops.append(commands.op_expire(key, item.ttl_ms))
            elif item is not None:
                ops.append(commands.op_put(key, item.value, ttl_ms=self.ttl_ms(item) or 0, lease=item.lease))
            elif key not in self._found or self._found[key] is not None:
                ops.append([commands.DELETE, key])
        return commands.txn(self.compares(), ops) if ops else None

    def compares(self) -> list[commands.Compare]:
        """Hold if every key is as it was read."""
        return [compare(key, state_of(found), self._in_use) for key, found in self._found.items()]


class Call(NamedTuple):
    """A command with its arguments, ready to be carried out together with others."""

    keys: Sequence[bytes]
    writes: bool
    plan: Callable[[], Plan | None]
    """Raises Refusal or Rejected. None: it must look first."""
    act: Callable[[View], Reply] | None
    """Carries it out. Raises Refusal, Rejected or TimeWanted."""
    request: Sequence[bytes] = ()
    """The command as it was sent, for the process of scripts."""
    is_script: bool = False
    """Only that process can carry it out."""
    is_resolved: bool = False
    """The request has the text of its script, which the cluster has stored."""
    before: Callable[[Node], Awaitable[Reply]] | None = None
    after: Callable[[], Reply] | None = None
    """A command in MULTI that concerns no keys has one of these instead of `act`. EXEC calls it before the transaction,
    or once that has succeeded. Both raise Refusal or Rejected.
    """


def state_of(found: Versioned | None) -> State:
    return (0,) if found is None else tuple(found[1:])


def compare(key: bytes, state: State, in_use: int) -> commands.Compare:
    """Holds if the key is in this state. `in_use`: the version of the commands; before the fourth, a new deadline came
    with a new revision.
    """
    if in_use < COMMANDS_WITH_AUTHORS or not state[0]:
        return [key, commands.REVISION, commands.EQUAL, state[0]]
    return [key, commands.STATE, commands.EQUAL, list(state)]


def check(key: bytes, value: bytes) -> None:
    """Raises Refusal for a value that is too long, BadRequest or TooLarge for a key."""
    commands.check_key(key)
    if len(value) > limits.VALUE_BYTES_MAX:
        raise Refusal(TOO_LONG)


def are_one_state(parts: Sequence[Values]) -> bool:
    """Whether keys that were read in several parts have these values at one instant: that of the earliest part. A value
    that is not younger than that was there then; of a key that is missing nobody knows.
    """
    earliest = min((part.revision for part in parts), default=0)
    return all(
        part.revision == earliest or all(found is not None and found[1] <= earliest for found in part.found)
        for part in parts
    )
