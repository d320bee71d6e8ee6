"""Carries out the commands of a transaction, scripts among them, on a view of their keys. Pure, but for the sandbox.

Nothing here reaches the node. If a command needs a key that the view lacks, the api process reads that key and has
everything carried out again. The result is a command of the state machine that holds only if no key has changed.

Running again for each of many keys would take quadratic time, so a job can also *explore*: it waits for each key
instead. Those keys are read at different moments, so only their names are kept, for an ordinary run that follows.
"""

from __future__ import annotations

from collections.abc import Callable

from vaultdb import limits
from vaultdb.api.access.rights import Rights, message_key
from vaultdb.api.resp.commands import COMMANDS, command_of
from vaultdb.api.resp.patterns import Pattern
from vaultdb.api.resp.plans import Change
from vaultdb.api.resp.replies import OK, Raw, Refusal, Reply, encode, error, error_of, simple, word_of
from vaultdb.api.resp.session import REDIS_VERSION
from vaultdb.api.resp.table import VAULTDB, Command
from vaultdb.api.resp.views import TimeWanted, View
from vaultdb.api.scripts.flags import is_read_only
from vaultdb.api.scripts.jobs import CHECK, SCRIPT, SCRIPT_READ_ONLY, Done, Explored, Job, Outcome, Refused, Wanted
from vaultdb.api.scripts.sandbox import NotNow, Sandbox
from vaultdb.errors import Rejected
from vaultdb.kv import commands

_SEEDS = 1 << 31
_TIME = Wanted(time=True)
_NOT_ALLOWED = error("ERR This Redis command is not allowed from script")
_READ_ONLY = error("ERR Write commands are not allowed from read-only scripts.")

Ask = Callable[[Wanted], Job]
"""Asks the api process for what is missing, and waits for it."""


class Runner:
    def __init__(self) -> None:
        self._sandbox = Sandbox(REDIS_VERSION)

    def carry_out(self, job: Job) -> Outcome:
        return self._run(job, _Step(job))

    def explore(self, job: Job, ask: Ask) -> Explored:
        step = _Step(job, ask)
        self._run(job, step)
        return Explored(list(step.keys_read))

    def _run(self, job: Job, step: _Step) -> Outcome:
        try:
            answers = [encode(self._answer(step, [*request]), job.protocol) for request in job.requests]
            if sum(map(len, answers)) > limits.REDIS_ANSWER_BYTES_MAX:
                return Refused(f"ERR the answer would have over {limits.REDIS_ANSWER_BYTES_MAX} bytes")
            return Done(answers, step.view.transaction())
        except (NotNow, TimeWanted):
            return step.wanted
        except Rejected as fault:  # the changes are too much for one command
            return Refused(f"{word_of(fault)} {fault}")

    def _answer(self, step: _Step, request: list[bytes]) -> Reply:
        if request[0] not in (SCRIPT, SCRIPT_READ_ONLY, CHECK):
            return step.carry_out(command_of(request), request[1:])
        text = request[1]
        try:
            step.is_read_only = is_read_only(text, by_command=request[0] == SCRIPT_READ_ONLY)
        except Refusal as fault:
            return error_of(fault)
        if request[0] == CHECK:
            return self._sandbox.check(text) or OK
        count = int(request[2])
        keys, arguments = request[3 : 3 + count], request[3 + count :]
        return self._sandbox.run(text, keys, arguments, step.call, step.protocol, step.next_seed(), step.is_permitted)


class _Step:
    """A job that is being carried out."""

    def __init__(self, job: Job, ask: Ask | None = None) -> None:
        """`ask` is given if the job explores."""
        self._ask = ask
        self._found = dict(job.found)
        self.keys_read: dict[bytes, None] = {}
        """Filled only while exploring."""
        self.view = View(self._found, job.wall_ms, job.log_ms, job.in_use)
        self._subscribers = dict(job.subscribers or {})
        if job.subscribers is not None:
            self.view.count_subscribers = self._count_subscribers
        self.protocol = job.protocol
        self.is_read_only = False
        self.wanted = _TIME
        """What was missing, if something was."""
        self._listed = dict(job.listed)
        self._seed = job.seed
        self._rights = job.rights

    def next_seed(self) -> int:
        self._seed = (self._seed + 1) % _SEEDS
        return self._seed

    def is_permitted(self, request: list[bytes]) -> bool | None:
        """Whether the token may execute a command. None if the command is unknown."""
        command, arguments = COMMANDS.get(request[0].upper()), request[1:]
        if command is None:
            return None
        if self._rights is None or not command.takes(len(request)):  # the call would fail for another reason
            return True
        rights = Rights(tuple(self._rights[0]), tuple(self._rights[1]))
        if command.name == "publish":
            return rights.may_write(message_key(arguments[0], 0))
        if command.name == "keys":
            return rights.may_read(Pattern(arguments[0]).prefix)
        keys = command.keys_of(arguments)
        if command.writes and not all(map(rights.may_write, keys)):
            return False
        return all(map(rights.may_read, keys)) or _blind_write(command, arguments) is not None

    def call(self, request: list[bytes]) -> Reply:
        """Carry out a command that a script gives. Raises NotNow."""
        command = COMMANDS.get(request[0].upper())
        if command is None:
            return error("ERR Unknown command called from script")
        if not command.takes(len(request)):
            return error("ERR Wrong number of args calling command from script")
        if command.writes and self.is_read_only:
            return _READ_ONLY
        try:
            return self.carry_out(command, request[1:])
        except TimeWanted as fault:
            raise NotNow from fault

    def carry_out(self, command: Command, arguments: list[bytes]) -> Reply:
        """Raises NotNow or TimeWanted."""
        if command.name == "time":
            seconds, ms = divmod(self.view.wall_ms, 1_000)
            return [b"%d" % seconds, b"%d" % (ms * 1_000)]
        if command.name in ("ping", "echo"):
            return arguments[0] if arguments else simple("PONG")
        if command.name == "keys":
            if arguments[0] not in self._listed:
                self._fetch(Wanted(patterns=arguments))
            return list(self._listed[arguments[0]])
        if command.group == VAULTDB or (command.plan is None and command.act is None):
            return _NOT_ALLOWED
        try:
            keys = command.keys_of(arguments)
            missing = [key for key in keys if not self.view.knows(key)]
            for key in missing:  # the others have been checked
                commands.check_key(key)
            if missing:
                if (plan := _blind_write(command, arguments)) is not None:
                    return self.view.carry_out(plan)  # a second plan could differ, because it depends on the time
                self._fetch(Wanted(keys=missing))
            if self._ask is not None:
                self.keys_read.update((key, None) for key in keys if key in self._found)
            return command.carry_out(arguments, self.view)
        except (Refusal, Rejected) as fault:
            return Raw(error_of(fault))

    def _count_subscribers(self, channel: bytes) -> int:
        if channel not in self._subscribers:
            self._fetch(Wanted(channels=[channel]))
        return self._subscribers[channel]

    def _fetch(self, wanted: Wanted) -> None:
        """Wait for what is missing. Raises NotNow unless the job explores, or if the api process could not get it."""
        more = None if self._ask is None else self._ask(wanted)
        if more is None or not (more.found or more.listed or more.subscribers):
            self.wanted, self._ask = wanted, None
            raise NotNow
        self._found.update(more.found)
        self._listed.update(more.listed)
        self._subscribers.update(more.subscribers or {})


def _blind_write(command: Command, arguments: list[bytes]) -> Change | None:
    """The plan of a command that does not depend on its keys, such as a plain SET. None for other commands."""
    try:
        plan = command.plan(arguments) if command.writes and command.plan is not None else None
    except (Refusal, Rejected):
        return None
    return plan if isinstance(plan, Change) and plan.command[0] == commands.PUT else None
