"""The form of a command: its name and arguments, and how it is carried out. It has one of these:

tell    over what the connection has chosen; no key is touched
plan    as one read, or as one command of the state machine, which answers it. A plan may decline, by None, where
        `act` or `ask` is there too
act     over a view of its keys. On a view, `act` is always used if there is one. Otherwise the view carries out the
        plan, which is slower
ask     over the node, for whatever is no matter of a few keys
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

from vaultdb.api.model.node import Node
from vaultdb.api.model.results import ReadValues
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.plans import CommandPlan, ReadPlan
from vaultdb.api.resp.replies import OK, CommandError, EncodedReply, Reply, error_reply, wrong_arity
from vaultdb.api.resp.session import RedisSession
from vaultdb.api.resp.txn.buffer import CommandCall, TxnBuffer
from vaultdb.api.resp.usage import ArgumentSpec, arity_of, key_positions, parse_usage
from vaultdb.runtime.clock import wall_ms

NATIVE_GROUP = "vaultdb"
"""The group of VaultDB's own commands."""

KeyHandler = Callable[[TxnBuffer, Arguments], Reply]
Planner = Callable[[Arguments], CommandPlan | None]
SessionHandler = Callable[[RedisSession, Arguments], Reply]
NodeHandler = Callable[[Node, RedisSession, Arguments], Awaitable[Reply]]
"""Each may raise Refusal or Rejected; then the command has done nothing."""

_KEYLESS = CommandCall((), False, lambda: None, None)


class Subcommands:
    """One `tell`, `act` or `ask` of several: the command does what its first argument says."""

    def __init__(self, name: str, ways: Mapping[str, Callable[..., Any]]) -> None:
        """`ways`: by that argument in capitals, with the usage of the others; `...` for some that are not told of."""
        self._name = name
        self._handlers: dict[bytes, tuple[int, Callable[..., Any]]] = {}
        self.usages: dict[bytes, list[ArgumentSpec]] = {}
        for usage, handler in ways.items():
            word, _, rest = usage.partition(" ")
            arguments = parse_usage(rest.removesuffix("..."))
            arity = arity_of(arguments, 2)
            self._handlers[word.encode()] = -abs(arity) if rest.endswith("...") else arity, handler
            self.usages[f"{name}|{word.lower()}".encode()] = arguments
        self.arity = -min(abs(arity) for arity, _ in self._handlers.values())
        first, last, step = key_positions(arguments)
        self.keys = (first + 1, last + 1, step) if first else (0, 0, 0)

    def __call__(self, *subject_and_arguments: Any) -> Any:
        *subject, arguments = subject_and_arguments
        named = arguments[0].decode(errors="replace")
        arity, handler = self._handlers.get(arguments[0].upper(), (0, None))
        if handler is None:
            raise CommandError(f"ERR unknown subcommand '{named}'. Try {self._name.upper()} HELP.")
        if not _matches_arity(arity, 1 + len(arguments)):
            raise wrong_arity(f"{self._name}|{named.lower()}")
        return handler(*subject, arguments[1:])


def _matches_arity(arity: int, count: int) -> bool:
    return count == arity if arity > 0 else count >= -arity


def reply_ok(_: RedisSession, __: Arguments) -> Reply:
    return OK


@dataclass(frozen=True, slots=True)
class RedisCommand:
    name: str
    """In small letters, as Redis names it in errors."""
    arguments: list[ArgumentSpec]
    arity: int
    keys: tuple[int, int, int]
    """Both as COMMAND tells them: see usage.py."""
    group: str
    summary: str
    parts: Subcommands | None = None
    writes: bool = False
    tell: SessionHandler | None = None
    plan: Planner | None = None
    act: KeyHandler | None = None
    ask: NodeHandler | None = None
    wants_time: bool = False
    """Its `act` asks how long a key has left."""
    ends_queue: bool = False
    """Carried out at once after MULTI, where others are queued."""
    stands_alone: bool = False
    """The commands before it are answered first, since it changes how answers look."""
    precedes_transaction: bool = False
    """Within MULTI, its `ask` is called by EXEC before the transaction."""
    make_call: Callable[[Arguments], CommandCall] | None = None
    """Instead of `plan` and `act`, for a script. Raises Refusal."""
    failure: Callable[[Exception], EncodedReply] = error_reply
    """How it tells that it was refused or has failed."""

    def accepts(self, count: int) -> bool:
        """Whether so many arguments, with the name, are right."""
        return _matches_arity(self.arity, count)

    def keys_of(self, arguments: Arguments) -> list[bytes]:
        first, last, step = self.keys
        if not first:
            return []
        return arguments[first - 1 : last if last >= 0 else len(arguments) + 1 + last : step]

    def plan_of(self, arguments: Arguments) -> CommandPlan | None:
        """None: the command has no plan, or that declines. Raises Refusal or Rejected."""
        if self.plan is not None:
            return self.plan(arguments)
        act = self.act
        if act is None or self.writes or self.wants_time:
            return None
        keys = self.keys_of(arguments)

        def answer(values: ReadValues) -> Reply:
            return act(TxnBuffer(dict(zip(keys, values.found, strict=True)), wall_ms()), arguments)

        return ReadPlan(keys, answer)

    def call(self, session: RedisSession, arguments: Arguments) -> CommandCall:
        """Ready to be carried out together with others. Raises Refusal where it cannot be."""
        if self.tell is not None:
            return _KEYLESS._replace(after=partial(self.tell, session, arguments))
        if self.precedes_transaction and (ask := self.ask) is not None:
            return _KEYLESS._replace(before=lambda node: ask(node, session, arguments))
        try:
            return self.on_keys(arguments)
        except CommandError as refusal:
            if self.make_call is None or session.queue is None:
                raise
            return _KEYLESS._replace(after=partial(error_reply, refusal))  # as in Redis, the other commands still run

    def on_keys(self, arguments: Arguments) -> CommandCall:
        """As `call`, for a command that concerns keys only."""
        if self.make_call is not None:
            return self.make_call(arguments)
        if self.group == NATIVE_GROUP or (self.plan is None and self.act is None):
            raise CommandError(f"ERR {self.name.upper()} is not possible within MULTI")
        plan, act = partial(self.plan_of, arguments), partial(self.execute, arguments)
        return CommandCall(self.keys_of(arguments), self.writes, plan, act, self._request(arguments))

    def execute(self, arguments: Arguments, buffer: TxnBuffer) -> Reply:
        """Carry out a command that concerns keys only. Raises Refusal, Rejected or LogTimeNeeded."""
        if self.act is not None:
            return self.act(buffer, arguments)
        plan = self.plan_of(arguments)
        assert plan is not None, "a command whose plan may decline has an `act`"
        return buffer.execute_plan(plan)

    def _request(self, arguments: Arguments) -> Arguments:
        return [self.name.encode(), *arguments]


def command(
    usage: str, summary: str, *, group: str, arity: int = 0, parts: Subcommands | None = None, **ways: Any
) -> RedisCommand:
    """`usage`: the name and the arguments, as usage.py has them. `arity`: if it does not follow from these."""
    name, _, rest = usage.partition(" ")
    arguments = parse_usage(rest)
    if parts is None:
        arity, keys = arity or arity_of(arguments), key_positions(arguments)
    else:
        arity, keys = arity or parts.arity, parts.keys
    return RedisCommand(name, arguments, arity, keys, group, summary, parts, **ways)
