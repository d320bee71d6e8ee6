"""Derives the events of keyspace notifications from the changes that commands make. This module does no I/O.

The history shows only that a key was set or deleted. While anybody listens, a transaction therefore also publishes a
*record* of its events, as a message in its commit. The record replaces what the broker would report for its keys.

Each record has a *scope*, a key prefix that the client may write, and is valid only for keys with that prefix. The
scope is also the beginning of its channel, so no token can forge the events of other keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile

import msgspec

from vaultdb import limits
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.plans import CommandPlan
from vaultdb.api.resp.replies import Reply
from vaultdb.api.resp.txn.buffer import BufferedValue, StepChanges, TxnBuffer
from vaultdb.api.resp.txn.pages import PageLoader
from vaultdb.api.resp.txn.staging import checked_commit
from vaultdb.btree.collection import Collection
from vaultdb.errors import TooLarge
from vaultdb.kv import commands
from vaultdb.kv.store import Versioned, is_collection
from vaultdb.wire.codec import pack

Event = tuple[bytes, str]
"""A key, and the name of what happened to it."""

RECORD_SUFFIX = b"\x00events\x00"
_RECORD = msgspec.msgpack.Decoder(tuple[list[bytes], list[tuple[int, str]]])
"""A record has the keys that it covers, and their events, each with the position of its key."""
_SCOPE_BYTES_MAX = limits.KEY_BYTES_MAX - len(limits.MESSAGE_PREFIX + RECORD_SUFFIX)
_NAMES = {
    command: event
    for event, names in {
        "set": "setnx setex psetex getset mset msetnx bitop", "incrby": "incr decr decrby", "setbit": "bitfield",
        "del": "unlink getdel", "expire": "pexpire expireat pexpireat getex persist", "copy_to": "copy",
        "rename": "renamenx", "restore": "vault.import", "hset": "hmset hsetnx", "lpush": "lpushx", "rpush": "rpushx",
        "lpop": "blpop", "rpop": "brpop", "lmpop": "blmpop", "lmove": "blmove", "rpoplpush": "brpoplpush",
        "zincr": "zincrby", "zpopmin": "bzpopmin", "zpopmax": "bzpopmax", "zmpop": "bzmpop",
        "xclaim": "xautoclaim xreadgroup xack",
    }.items()
    for command in names.split()
}  # fmt: skip
"""The event of each command, or a command with the same events. Any other command sends its own name."""
_POPS = {b"LEFT": "lpop", b"RIGHT": "rpop", b"MIN": "zpopmin", b"MAX": "zpopmax"}
_PUSHES = {b"LEFT": "lpush", b"RIGHT": "rpush"}
_ENTRIES, _CONSUMERS = 0, 2
"""Two of the trees of a stream."""


class NotifyingBuffer(TxnBuffer):
    """A buffer that collects the events of its commands, and adds their records to its commit."""

    def __init__(
        self,
        scopes: Sequence[bytes],
        found: Mapping[bytes, Versioned | None],
        wall_ms: int,
        log_ms: int | None,
        commands_version: int,
        loader: PageLoader | None,
    ) -> None:
        """`scopes` are the key prefixes that the client may write. The other arguments are those of TxnBuffer."""
        super().__init__(found, wall_ms, log_ms, commands_version, loader)
        self._scopes = scopes
        self._events: list[Event] = []
        self._stored: dict[bytes, tuple[()] | None] = {}
        """For each key that an earlier step has changed, () if that has left a string in it."""
        self._touched: dict[bytes, Collection | None] | None = None
        """The keys that the running command has changed, each with the collection that it had before."""

    @property
    def is_observing(self) -> bool:
        return self._touched is not None

    def observe(self, name: str, arguments: Arguments, keys: Sequence[bytes], execute: Callable[[], Reply]) -> Reply:
        """Execute a command, and collect its events. `keys` include the prefix of their database."""
        touched: dict[bytes, Collection | None] = {}
        self._touched = touched
        try:
            reply = execute()
        finally:
            self._touched = None
        if name == "ltrim" and self.peek(keys[0]) is not None:  # Redis reports it even if it removes nothing.
            touched[keys[0]] = None
        if touched:
            self._events += self._events_of(_NAMES.get(name, name), arguments, keys, touched)
        return reply

    def execute_plan(self, plan: CommandPlan) -> Reply:
        """Outside of `observe`, this executes the plain SETs of a script."""
        execute = partial(super().execute_plan, plan)
        return execute() if self.is_observing else self.observe("set", [], (), execute)

    def _record_change(self, key: bytes, item: BufferedValue | None) -> None:
        self._touch(key)
        super()._record_change(key, item)

    def expire(self, key: bytes, item: BufferedValue, ttl_ms: int) -> None:
        self._touch(key)
        super().expire(key, item, ttl_ms)

    def _touch(self, key: bytes) -> None:
        if self._touched is not None and not key.startswith(limits.MESSAGE_PREFIX):
            self._touched.setdefault(key, self._collections.get(key))

    def _events_of(
        self, name: str, arguments: Arguments, keys: Sequence[bytes], touched: dict[bytes, Collection | None]
    ) -> list[Event]:
        match name:
            case "rename":
                return [(keys[0], "rename_from"), (keys[1], "rename_to")]
            case "lmove" | "rpoplpush":
                source, target = map(bytes.upper, arguments[2:4]) if name == "lmove" else (b"RIGHT", b"LEFT")
                return [(keys[1], _PUSHES[target]), *self._with_deletion(keys[0], _POPS[source])]
            case "smove":
                return self._with_deletion(keys[0], "srem") + [(keys[1], "sadd")] * (keys[1] in touched)
            case "lmpop" | "zmpop":
                name = next(_POPS[word] for word in map(bytes.upper, reversed(arguments)) if word in _POPS)
            case "zadd" if b"INCR" in map(bytes.upper, takewhile(_is_zadd_option, arguments[1:])):
                name = "zincr"
            case "xgroup":
                name = f"xgroup-{arguments[0].lower().decode()}"
        return [event for key, before in touched.items() for event in self._events_at(key, name, arguments, before)]

    def _events_at(self, key: bytes, name: str, arguments: Arguments, before: Collection | None) -> list[Event]:
        item = self.peek(key)
        if item is None and (name in ("set", "del", "expire", "restore") or name.endswith("store")):
            return [(key, "del")]
        if item is not None and name == "set" and item.ttl_ms and b"KEEPTTL" not in map(bytes.upper, arguments[2:]):
            return [(key, "set"), (key, "expire")]
        if item is not None and name == "expire" and not item.ttl_ms:
            return [(key, "persist")]
        if name == "xadd" and not self._has_grown(key, before, _ENTRIES):
            return [(key, "xadd"), (key, "xtrim")]
        if name == "xclaim":
            return [(key, "xgroup-createconsumer")] * self._has_grown(key, before, _CONSUMERS)
        return self._with_deletion(key, name)

    def _with_deletion(self, key: bytes, name: str) -> list[Event]:
        return [(key, name), (key, "del")] if self.peek(key) is None else [(key, name)]

    def _has_grown(self, key: bytes, before: Collection | None, tree: int) -> bool:
        return len(self._collections[key].trees[tree]) > (0 if before is None else len(before.trees[tree]))

    def _plain_events(self) -> list[Event]:
        """Return `set` or `del` for each changed key that is not a collection, unless a command has sent just that."""
        latest = {key: name for key, name in self._events if name in ("set", "del")}
        events = []
        for key, is_renewed in self._step.items():
            if self._changes[key] is None:
                found = self._stored.get(key, self._found.get(key, ()))  # A key that was not read counts as a string.
                name = None if found is None or is_collection(found) else "del"
            else:
                name = None if is_renewed or key in self._collections else "set"
            if name is not None and name != latest.get(key) and not key.startswith(limits.MESSAGE_PREFIX):
                events.append((key, name))
        return events

    def commit_command(self) -> commands.Txn | None:
        """Return the commit, which begins with the records. They are left out if they are too large."""
        command = super().commit_command()
        with suppress(TooLarge):
            if records := self._records():
                operations = [*records, *(command.then if command else ())]
                command = checked_commit(self.compares(), operations, self.read_bytes(), self._commands_version)
                self.records = len(records)
        return command

    def end_step(self) -> StepChanges:
        records, self._events = self._records(), []
        for key in self._step:
            self._stored[key] = None if self.peek(key) is None or self.is_collection(key) else ()
        return StepChanges(records, super().end_step().changes)

    def _records(self) -> list[commands.Op]:
        return record_operations(self._scopes, self._step, self._events + self._plain_events())


def buffer_class(scopes: Sequence[bytes]) -> Callable[..., TxnBuffer]:
    """Return the constructor of a buffer that publishes the events of the keys with these prefixes."""
    return partial(NotifyingBuffer, scopes) if scopes else TxnBuffer


def _is_zadd_option(word: bytes) -> bool:
    return word.upper() in (b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR")


def plan_events(command: commands.Command | commands.Op) -> list[Event]:
    """Return the events of an executed state-machine command that its history does not show."""
    match command:
        case [commands.INCREMENT, key, *_]:
            return [(key, "incrby")]
        case [commands.PUT, list() as flat, ttl_ms, _, *_] if ttl_ms:
            return [(key, "expire") for key in flat[::2]]
        case [commands.PUT, bytes() as key, _, ttl_ms, _] | [commands.STORE, key, _, _, ttl_ms, _, _] if ttl_ms:
            return [(key, "expire")]
        case [commands.TXN, _, operations, _]:
            return [event for operation in operations for event in plan_events(operation)]
    return []


def record_operations(scopes: Sequence[bytes], keys: Iterable[bytes], events: list[Event]) -> list[commands.Op]:
    """Return the operations that publish `events`, in place of the plain events of `keys`. Raises TooLarge."""
    usable = [scope for scope in scopes if len(scope) <= _SCOPE_BYTES_MAX]
    by_scope: dict[bytes, list[bytes]] = {}
    for key in dict.fromkeys([*keys, *[key for key, _ in events]]):
        scope = next(filter(key.startswith, usable), None)
        if scope is not None and not key.startswith(limits.MESSAGE_PREFIX):
            by_scope.setdefault(scope, []).append(key)
    return [commands.op_put(*record_message(scope, covered, events)) for scope, covered in by_scope.items()]


def record_message(scope: bytes, keys: Sequence[bytes], events: Iterable[Event]) -> tuple[bytes, bytes]:
    """Return the key and the value of the message that reports the events of `keys`. Raises TooLarge."""
    if sum(map(len, keys)) > limits.VALUE_BYTES_MAX:
        raise TooLarge("the keys do not fit into a record")
    numbers = {key: number for number, key in enumerate(keys)}
    record = pack([keys, [(numbers[key], name) for key, name in events if key in numbers]])
    return limits.MESSAGE_PREFIX + scope + RECORD_SUFFIX, record


def parse_record(message_key: bytes, record: bytes) -> tuple[list[bytes], list[tuple[bytes, bytes]]]:
    """Return the keys of a record and their events. Clients can write the message too, so it may be invalid."""
    scope = message_key[len(limits.MESSAGE_PREFIX) : -len(RECORD_SUFFIX)]
    with suppress(msgspec.DecodeError, UnicodeError, IndexError, OverflowError):  # mypyc overflows on a huge index.
        keys, events = _RECORD.decode(record)
        if all(key.startswith(scope) and len(key) <= limits.KEY_BYTES_MAX for key in keys):
            return keys, [(keys[number], name.encode()) for number, name in events]
    return [], []
