"""The keys of a command, or of a transaction: as they were read, and as the commands so far have left them. Pure.

Commands that have no equal in the state machine are carried out on a view. Their changes then become a transaction that
holds only if every key is still as it was read.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.api.auth.rights import message_key
from vaultdb.api.model.node import Node
from vaultdb.api.model.results import ReadValues, Versioned, WriteResult
from vaultdb.api.resp.arguments import parse_integer
from vaultdb.api.resp.plans import CommandPlan, ReadPlan
from vaultdb.api.resp.replies import OVERFLOW, CommandError, Reply
from vaultdb.kv import commands, hashes
from vaultdb.versions import COMMANDS_WITH_AUTHORS, FIRST

TOO_LONG = f"ERR string exceeds maximum allowed size ({limits.VALUE_BYTES_MAX} bytes)"


class LogTimeNeeded(Exception):
    """The command can only be carried out on a view that knows the log time."""


class BufferedValue(NamedTuple):
    value: bytes
    ttl_ms: int = 0
    """From now on; 0: see the others."""
    deadline_ms: int = 0
    """The log time at which it expires, as it was read."""
    lease: int = 0


KeyState = tuple[int, ...]
"""What changes whenever a key does: its revision, 0 if there is none, and deadline and lease if it is bound to one."""


class TxnBuffer:
    count_subscribers: Callable[[bytes], int] = staticmethod(lambda _: 0)

    def __init__(
        self,
        found: Mapping[bytes, Versioned | None],
        wall_ms: int,
        log_ms: int | None = None,
        commands_version: int = FIRST.commands,
    ) -> None:
        """`log_ms`: the log time, or less; it is only needed where a key that was read has a ttl. `commands_version`:
        the version of the commands.
        """
        self.wall_ms = wall_ms
        self._found = found
        self._log_ms = log_ms
        self._commands_version = commands_version
        self._changes: dict[bytes, BufferedValue | None] = {}
        self._renewed: set[bytes] = set()
        """Those of them whose value is as it was, and was not written."""
        self._published: dict[bytes, int] = {}
        """The number of messages on each channel."""
        self._hashes: dict[bytes, hashes.RedisHash | None] = {}
        """The values that were decoded; None if one is not a hash."""
        self._unencoded: dict[bytes, hashes.RedisHash] = {}
        """Changed hashes, whose values in `_changes` are out of date. They are encoded when the value is needed."""

    def has_key(self, key: bytes) -> bool:
        """Whether the key was read or written. Any other key can only be overwritten."""
        return key in self._found or key in self._changes

    def get(self, key: bytes) -> BufferedValue | None:
        item = self.peek(key)
        if item is not None and key in self._unencoded:
            item = self._changes[key] = item._replace(value=hashes.encode_hash(self._unencoded.pop(key).fields))
        return item

    def peek(self, key: bytes) -> BufferedValue | None:
        """Like `get`, for callers that do not use the value: that of a hash may be out of date."""
        if key in self._changes:
            return self._changes[key]
        found = self._found[key]
        return None if found is None else BufferedValue(found[0], 0, *found[2:])

    def value(self, key: bytes) -> bytes | None:
        item = self.get(key) if key in self._changes else self._found[key]
        return None if item is None else item[0]

    def hash(self, key: bytes) -> hashes.RedisHash | None:
        """The hash, which is empty if the key is missing, or None if the value is not a hash. Call `put_hash` after
        changing it.
        """
        if key not in self._hashes:
            value = self.value(key)
            if value is None:
                self._hashes[key] = hashes.RedisHash({})
            else:
                fields = hashes.decode_hash(value)
                self._hashes[key] = None if fields is None else hashes.RedisHash(fields, len(value))
        return self._hashes[key]

    def put_hash(self, key: bytes, changed: hashes.RedisHash) -> None:
        """The key keeps its ttl, and is deleted with its last field."""
        if changed.fields:
            self._record_change(key, self.peek(key) or BufferedValue(b""))
            self._hashes[key] = self._unencoded[key] = changed
        else:
            self.delete(key)

    def ttl_ms(self, item: BufferedValue) -> int | None:
        """The time that it has left; None: it does not expire by itself. Raises LogTimeNeeded."""
        if item.ttl_ms or not item.deadline_ms:
            return item.ttl_ms or None
        if self._log_ms is None:
            raise LogTimeNeeded
        return max(1, item.deadline_ms - self._log_ms)

    def put(self, key: bytes, item: BufferedValue) -> None:
        """Raises Refusal for a value that is too long, BadRequest or TooLarge for a key."""
        check_key_and_value(key, item.value)
        self._record_change(key, item)

    def _record_change(self, key: bytes, item: BufferedValue | None) -> None:
        self._changes[key] = item
        self._renewed.discard(key)
        self._hashes.pop(key, None)
        self._unencoded.pop(key, None)

    def expire(self, key: bytes, item: BufferedValue, ttl_ms: int) -> None:
        """Let a key that is there live for so long from now on; 0: until it is deleted."""
        if key not in self._changes:
            self._renewed.add(key)
        self._changes[key] = BufferedValue(item.value, ttl_ms)

    def delete(self, key: bytes) -> bool:
        """Whether it was there."""
        if self.peek(key) is None:
            return False
        self._record_change(key, None)
        return True

    def increment(self, key: bytes, delta: int) -> int:
        """The sum of a number and `delta`. The key keeps its ttl. Raises Refusal."""
        item = self.get(key) or BufferedValue(b"0")
        total = parse_integer(item.value) + delta
        if not commands.INTEGER_MIN <= total <= commands.INTEGER_MAX:
            raise CommandError(OVERFLOW)
        self.put(key, item._replace(value=b"%d" % total))
        return total

    def execute_plan(self, plan: CommandPlan) -> Reply:
        """Do here, and answer, what the state machine would. Raises Refusal, BadRequest or TooLarge."""
        if isinstance(plan, ReadPlan):
            return plan.reply_from_results([self._execute_operation(commands.GET, key) for key in plan.keys])
        if plan.is_conditional:
            _, compares, _, otherwise = plan.command
            if not all((self.get(key) is not None) is exists for key, _, _, exists in compares):
                return plan.make_reply(
                    WriteResult(0, 0, body=[False, [self._execute_operation(*op) for op in otherwise]])
                )
        return plan.reply_from_results([self._execute_operation(*op) for op in plan.operations()])

    def _execute_operation(self, kind: int, key: bytes, *operands: Any) -> Any:
        """The result of one operation of a transaction."""
        if kind == commands.GET:
            value = self.value(key)
            return None if value is None else [value, 0]
        if kind == commands.DELETE:
            return int(self.delete(key))
        if kind == commands.INCREMENT:
            return self.increment(key, operands[0])
        assert kind == commands.PUT, f"no command for keys is planned with {kind}"
        return self.put(key, BufferedValue(*operands[:2]))

    def publish(self, channel: bytes, message: bytes) -> int:
        """Send a message with the changes. Returns the number of subscribers at this node. Raises as `put`."""
        number = self._published.get(channel, 0)
        self.put(message_key(channel, number), BufferedValue(message))
        self._published[channel] = number + 1
        return self.count_subscribers(channel)

    def commit_command(self) -> commands.Command | None:
        """A command that makes the changes if no key that was read has changed since; None: there are none. Raises
        LogTimeNeeded, or TooLarge.
        """
        ops = []
        for key in self._changes:
            item = self.get(key)
            if item is not None and key in self._renewed and self._commands_version >= COMMANDS_WITH_AUTHORS:
                ops.append(commands.op_expire(key, item.ttl_ms))
            elif item is not None:
                ops.append(commands.op_put(key, item.value, ttl_ms=self.ttl_ms(item) or 0, lease=item.lease))
            elif key not in self._found or self._found[key] is not None:
                ops.append([commands.DELETE, key])
        return commands.txn(self.compares(), ops) if ops else None

    def compares(self) -> list[commands.Compare]:
        """Hold if every key is as it was read."""
        return [compare_state(key, state_of(found), self._commands_version) for key, found in self._found.items()]


class CommandCall(NamedTuple):
    """A command with its arguments, ready to be carried out together with others."""

    keys: Sequence[bytes]
    writes: bool
    plan: Callable[[], CommandPlan | None]
    """Raises Refusal or Rejected. None: it must look first."""
    execute: Callable[[TxnBuffer], Reply] | None
    """Carries it out. Raises Refusal, Rejected or LogTimeNeeded."""
    request: Sequence[bytes] = ()
    """The command as it was sent, for the process of scripts."""
    is_script: bool = False
    """Only that process can carry it out."""
    is_resolved: bool = False
    """The request has the text of its script, which the cluster has stored."""
    before: Callable[[Node], Awaitable[Reply]] | None = None
    after: Callable[[], Reply] | None = None
    """A command in MULTI that concerns no keys has one of these instead of `execute`. EXEC calls it before the
    transaction, or once that has succeeded. Both raise Refusal or Rejected.
    """


def state_of(found: Versioned | None) -> KeyState:
    return (0,) if found is None else tuple(found[1:])


def compare_state(key: bytes, state: KeyState, commands_version: int) -> commands.Compare:
    """Holds if the key is in this state. `commands_version`: the version of the commands; before the fourth, a new
    deadline came with a new revision.
    """
    if commands_version < COMMANDS_WITH_AUTHORS or not state[0]:
        return [key, commands.REVISION, commands.EQUAL, state[0]]
    return [key, commands.STATE, commands.EQUAL, list(state)]


def check_key_and_value(key: bytes, value: bytes) -> None:
    """Raises Refusal for a value that is too long, BadRequest or TooLarge for a key."""
    commands.check_key(key)
    if len(value) > limits.VALUE_BYTES_MAX:
        raise CommandError(TOO_LONG)


def is_consistent_snapshot(parts: Sequence[ReadValues]) -> bool:
    """Whether keys that were read in several parts have these values at one instant: that of the earliest part. A value
    that is not younger than that was there then; of a key that is missing nobody knows.
    """
    earliest = min((part.revision for part in parts), default=0)
    return all(
        part.revision == earliest or all(found is not None and found[1] <= earliest for found in part.found)
        for part in parts
    )
