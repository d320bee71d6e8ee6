"""The classes with which Redis commands are defined.

A command has one handler. Its class says what the handler works on, and so how the dispatcher executes it:

    SessionCommand   handler(session, arguments)               PING, SELECT, MULTI: runs at once, and uses no keys
    KeyCommand       handler(buffer, arguments)                HSET, EXPIRE, RENAME: runs in a transaction on its keys
    NodeCommand      await handler(node, session, arguments)   SCAN, SUBSCRIBE, EXEC: runs in a task of its own

A command can also have a `plan`, which is a fast path. It expresses the command as one read or one command of the state
machine (plans.py), so that it can be batched with its neighbours in a pipeline. If it returns None, the handler runs.

A KeyCommand needs only one of the two. The plan of a read is derived from its handler, and a command that has only a
plan, such as INCR, executes that on the buffer when it is part of a transaction.

Handlers and plans may raise CommandError or Rejected. The command has then done nothing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import Any

from vaultdb.api.model.node import Node
from vaultdb.api.model.results import ReadValues
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.databases import warn_if_shared
from vaultdb.api.resp.plans import CommandPlan, ReadPlan
from vaultdb.api.resp.pubsub.events import NotifyingBuffer
from vaultdb.api.resp.replies import OK, CommandError, EncodedReply, Reply, Unsupported, error_reply, wrong_arity
from vaultdb.api.resp.session import RedisSession
from vaultdb.api.resp.txn.buffer import CommandCall, TxnBuffer
from vaultdb.api.resp.unsupported import unknown_command
from vaultdb.api.resp.usage import ArgumentSpec, arity_of, key_positions, parse_usage
from vaultdb.runtime.clock import wall_ms

NATIVE_GROUP = "vaultdb"
"""The group of the VAULT.* commands. They are not allowed in MULTI or scripts."""

SessionHandler = Callable[[RedisSession, Arguments], Reply]
KeyHandler = Callable[[TxnBuffer, Arguments], Reply]
NodeHandler = Callable[[Node, RedisSession, Arguments], Awaitable[Reply]]
Planner = Callable[[Arguments], CommandPlan | None]

KEYLESS_CALL = CommandCall((), False, lambda: None, None)
"""A placeholder for a command in MULTI that uses no keys; by itself it does nothing. Such commands copy it, and set
`before` or `after` to a function that EXEC calls before or after the transaction.
"""


@dataclass(slots=True)
class RedisCommand:
    """The syntax and options that all kinds of commands have."""

    usage: str
    """The name and the arguments, in the notation of usage.py."""
    summary: str
    _: KW_ONLY
    group: str
    writes: bool = False
    plan: Planner | None = None
    arity: int = 0
    """The number of words including the name, or -n for at least n. By default it is derived from the usage."""
    subcommands: Subcommands | None = None
    """The command's subcommands, if it has any. They then determine its arity, its key positions and its entry in
    COMMAND DOCS.
    """
    find_keys: Callable[[Arguments], list[bytes]] | None = None
    """Returns the keys, if their positions depend on the arguments. It must not raise, even for invalid arguments."""
    blocks: bool = False
    """Whether the handler may return Blocked."""
    pops: bool = False
    """Whether it takes elements that blocked clients may be waiting for."""
    moves: bool = False
    """Whether it adds the elements that it pops to another key."""
    is_queued: bool = True
    """Whether the command is queued after MULTI. EXEC, DISCARD and a few others are executed immediately."""
    runs_alone: bool = False
    """Whether earlier commands must be answered first, because this one changes how commands or replies are handled."""
    encode_error: Callable[[Exception], EncodedReply] = error_reply

    name: str = field(init=False)
    """The name in lower case, as it appears in error messages."""
    arguments: list[ArgumentSpec] = field(init=False)
    key_positions: tuple[int, int, int] = field(init=False)
    """The positions of the first and last key and the step between keys, as COMMAND reports them."""
    is_for_collections: bool = field(init=False)
    """Whether the command works only on lists, sets, sorted sets or streams."""

    def __post_init__(self) -> None:
        self.name, _, rest = self.usage.partition(" ")
        self.arguments = parse_usage(rest)
        if self.subcommands is None:
            arity, self.key_positions = arity_of(self.arguments), key_positions(self.arguments)
        else:
            arity, self.key_positions = self.subcommands.arity, self.subcommands.key_positions
        self.arity = self.arity or arity
        self.is_for_collections = self.group in ("list", "set", "sorted-set", "stream")

    def accepts(self, count: int) -> bool:
        """Return whether a request may have this many words, including the name."""
        return _matches_arity(self.arity, count)

    def keys_of(self, arguments: Arguments) -> list[bytes]:
        if self.find_keys is not None:
            return self.find_keys(arguments)
        first, last, step = self.key_positions
        if not first:
            return []
        return arguments[first - 1 : last if last >= 0 else len(arguments) + 1 + last : step]

    def bind(self, session: RedisSession, arguments: Arguments) -> CommandCall:
        """Bind the command to its arguments, so that it can run in a transaction. Raises CommandError if it is not
        allowed there.
        """
        raise NotImplementedError

    def for_scripts(self) -> KeyCommand | None:
        """Return the command that `redis.call` executes under this name, or None if scripts may not call it."""
        return None

    def _not_in_multi(self) -> CommandError:
        kind = CommandError if self.group == NATIVE_GROUP else Unsupported
        return kind(f"ERR {self.name.upper()} is not allowed inside MULTI; send it separately")


@dataclass(slots=True)
class SessionCommand(RedisCommand):
    """A command that is answered from the state of the connection or the process."""

    handler: SessionHandler

    def bind(self, session: RedisSession, arguments: Arguments) -> CommandCall:
        return KEYLESS_CALL._replace(after=partial(self.handler, session, arguments), request=[self.name.encode()])


@dataclass(slots=True)
class KeyCommand(RedisCommand):
    """A command that atomically reads or changes the keys in its arguments."""

    handler: KeyHandler | None = None
    """The function that executes the command within a transaction, on the values that the transaction has read. It may
    be None if the function `plan` can always express the command as a single read or write.
    """
    _: KW_ONLY
    needs_log_time: bool = False
    """Whether the handler reads a key's remaining ttl. That needs the cluster's clock, which a plain read does not
    return, so the command always runs as a transaction.
    """

    def __post_init__(self) -> None:
        RedisCommand.__post_init__(self)
        if self.plan is None and self.handler is not None and not (self.writes or self.needs_log_time or self.blocks):
            self.plan = partial(self._plan_read, self.handler)

    def _plan_read(self, handler: KeyHandler, arguments: Arguments) -> ReadPlan | None:
        """Express a read-only command as one read of its keys, whose reply the handler computes from their values.

        If a key or field is repeated, the reply can be much larger than the values. Such a command has no plan, and
        runs as a transaction, which limits the reply.
        """
        if self.arity < 0 and len(set(arguments)) < len(arguments):
            return None
        keys = self.keys_of(arguments)

        def make_reply(values: ReadValues) -> Reply:
            return handler(TxnBuffer(dict(zip(keys, values.found, strict=True)), wall_ms()), arguments)

        return ReadPlan(keys, make_reply, None, self.is_for_collections or self.group == "hash")

    def execute(self, arguments: Arguments, buffer: TxnBuffer) -> Reply:
        """Execute the command on a buffer of its keys. Raises CommandError, Rejected or LogTimeNeeded."""
        if self.is_for_collections:
            buffer.require_collections()
        if type(buffer) is NotifyingBuffer and self.writes and not buffer.is_observing:
            execute = partial(self.execute, arguments, buffer)
            return buffer.observe(self.name, arguments, self.keys_of(arguments), execute)
        if self.handler is not None:
            return self.handler(buffer, arguments)
        plan = None if self.plan is None else self.plan(arguments)
        assert plan is not None, "internal error: the command has neither a handler nor a plan"
        return buffer.execute_plan(plan)

    def bind(self, session: RedisSession, arguments: Arguments) -> CommandCall:
        if self.group == NATIVE_GROUP:
            raise self._not_in_multi()
        plan = _no_plan if self.plan is None else partial(self.plan, arguments)
        request = [self.name.encode(), *arguments]
        keys, execute = self.keys_of(arguments), partial(self.execute, arguments)
        database = session.key_database
        if database and self.writes and self.is_for_collections:
            warn_if_shared(database)
        return CommandCall(
            keys, self.writes, plan, execute, request, is_for_collections=self.is_for_collections, database=database,
            pops=self.pops, moves=self.moves,
        )  # fmt: skip

    def for_scripts(self) -> KeyCommand | None:
        return None if self.group == NATIVE_GROUP else self


@dataclass(slots=True)
class NodeCommand(RedisCommand):
    """A command that needs access to the whole node instead of a few named keys, such as SCAN or SUBSCRIBE. By default
    it is not allowed in MULTI or scripts.
    """

    handler: NodeHandler
    _: KW_ONLY
    in_transaction: SessionCommand | KeyCommand | None = None
    """A variant of the command that takes its place within a transaction."""
    runs_before_transaction: bool = False
    """Whether the command is allowed in MULTI although it cannot be part of the atomic transaction. EXEC runs its
    handler just before the transaction.
    """

    @classmethod
    def with_variant(cls, handler: NodeHandler, *, in_transaction: SessionCommand | KeyCommand) -> NodeCommand:
        """Return a command that has two implementations: `handler` runs outside of transactions, and the command
        `in_transaction` runs inside them. The syntax is copied from `in_transaction`.
        """
        return cls(
            in_transaction.usage,
            in_transaction.summary,
            handler,
            group=in_transaction.group,
            writes=in_transaction.writes,
            subcommands=in_transaction.subcommands,
            in_transaction=in_transaction,
        )

    def bind(self, session: RedisSession, arguments: Arguments) -> CommandCall:
        if self.in_transaction is not None:
            return self.in_transaction.bind(session, arguments)
        if self.runs_before_transaction:
            return KEYLESS_CALL._replace(before=lambda node: self.handler(node, session, arguments))
        raise self._not_in_multi()

    def for_scripts(self) -> KeyCommand | None:
        return None if self.in_transaction is None else self.in_transaction.for_scripts()


class Subcommands:
    """A command handler that calls one of several other handlers, chosen by the first argument, as for CLIENT ID and
    CLIENT LIST.
    """

    def __init__(self, name: str, handlers: Mapping[str, Callable[..., Any]]) -> None:
        """`handlers` maps the usage of each subcommand to its handler. A final `...` allows any further arguments."""
        self._name = name
        self._handlers: dict[bytes, tuple[int, Callable[..., Any]]] = {}
        self.usages: dict[bytes, list[ArgumentSpec]] = {}
        for usage, handler in handlers.items():
            word, _, rest = usage.partition(" ")
            arguments = parse_usage(rest.removesuffix("..."))
            arity = arity_of(arguments, 2)
            self._handlers[word.encode()] = -abs(arity) if rest.endswith("...") else arity, handler
            self.usages[f"{name}|{word.lower()}".encode()] = arguments
        self.arity = -min(abs(arity) for arity, _ in self._handlers.values())
        first, last, step = key_positions(arguments)
        self.key_positions = (first + 1, last + 1, step) if first else (0, 0, 0)

    def __call__(self, *context_and_arguments: Any) -> Any:
        *context, arguments = context_and_arguments
        return self.lookup(arguments)(*context, arguments[1:])

    def lookup(self, arguments: Arguments) -> Callable[..., Any]:
        """Return the handler. Raises CommandError for an unknown subcommand or a wrong number of arguments."""
        subcommand = arguments[0].decode(errors="replace")
        arity, handler = self._handlers.get(arguments[0].upper(), (0, None))
        if handler is None:
            message = f"ERR unknown subcommand '{subcommand}'. Try {self._name.upper()} HELP."
            raise unknown_command(b"%b %b" % (self._name.encode(), arguments[0]), message)
        if not _matches_arity(arity, 1 + len(arguments)):
            raise wrong_arity(f"{self._name}|{subcommand.lower()}")
        return handler


def reply_ok(_: RedisSession, __: Arguments) -> Reply:
    """Reply OK. This is the handler of commands that are accepted only for compatibility."""
    return OK


def _matches_arity(arity: int, count: int) -> bool:
    return count == arity if arity > 0 else count >= -arity


def _no_plan() -> None:
    return None
