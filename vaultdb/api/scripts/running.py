"""Carries out the commands of a transaction, scripts among them, on a view of their keys. Pure, but for the sandbox.

Nothing here reaches the node. If a command needs a key that the view lacks, the api process reads that key and has
everything carried out again. The result is a command of the state machine that holds only if no key has changed.
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.api.resp.commands import COMMANDS, command_of
from vaultdb.api.resp.replies import Raw, Refusal, Reply, encode, error, error_of, simple, word_of
from vaultdb.api.resp.session import REDIS_VERSION
from vaultdb.api.resp.table import VAULTDB, Command
from vaultdb.api.resp.views import TimeWanted, View
from vaultdb.api.scripts.jobs import SCRIPT, SCRIPT_READ_ONLY, Done, Job, Outcome, Refused, Wanted
from vaultdb.api.scripts.sandbox import NotNow, Sandbox
from vaultdb.errors import Rejected
from vaultdb.kv import commands

_SEEDS = 1 << 31
_TIME = Wanted(time=True)
_NOT_ALLOWED = error("ERR This Redis command is not allowed from script")
_READ_ONLY = error("ERR Write commands are not allowed from read-only scripts.")


class Runner:
    def __init__(self) -> None:
        self._sandbox = Sandbox(REDIS_VERSION)

    def carry_out(self, job: Job) -> Outcome:
        step = _Step(job)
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
        if request[0] not in (SCRIPT, SCRIPT_READ_ONLY):
            return step.carry_out(command_of(request), request[1:])
        text, count = request[1], int(request[2])
        keys, arguments = request[3 : 3 + count], request[3 + count :]
        step.is_read_only = request[0] == SCRIPT_READ_ONLY
        return self._sandbox.run(text, keys, arguments, step.call, step.protocol, step.next_seed())


class _Step:
    """A job that is being carried out."""

    def __init__(self, job: Job) -> None:
        self._found = job.found
        self.view = View(job.found, job.wall_ms, job.log_ms, job.in_use)
        self.protocol = job.protocol
        self.is_read_only = False
        self.wanted = _TIME
        """What was missing, if something was."""
        self._listed = job.listed
        self._seed = job.seed

    def next_seed(self) -> int:
        self._seed = (self._seed + 1) % _SEEDS
        return self._seed

    def call(self, request: list[bytes]) -> Reply:
        """Carry out a command that a script gives. Raises NotNow."""
        command = COMMANDS.get(request[0].upper())
        if command is None:
            return error("ERR Unknown Redis command called from script")
        if not command.takes(len(request)):
            return error("ERR Wrong number of args calling Redis command from script")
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
                self.wanted = Wanted(patterns=arguments)
                raise NotNow
            return list(self._listed[arguments[0]])
        if command.group == VAULTDB or (command.plan is None and command.act is None):
            return _NOT_ALLOWED
        try:
            keys = command.keys_of(arguments)
            if not all(map(self._found.__contains__, keys)):  # those that were read have been checked
                for key in keys:
                    commands.check_key(key)
                self.wanted = Wanted(keys=[key for key in keys if key not in self._found])
                raise NotNow
            return command.carry_out(arguments, self.view)
        except (Refusal, Rejected) as fault:
            return Raw(error_of(fault))
