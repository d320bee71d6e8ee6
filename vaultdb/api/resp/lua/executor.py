"""Executes the commands and scripts of a job on a buffer of their keys.

Nothing here accesses the node. If a command needs a key that the buffer lacks, the api process reads that key and
submits the job again. The result is a state-machine command that succeeds only if no key has changed.

Running again for each of many keys would take quadratic time, so a job can also *explore*: it waits for each missing
key instead. Those keys are read at different moments, so only their names are kept, for an ordinary run that follows.

The pages of a collection never change, so a job always waits for those that it lacks.

An undeclared key that a script both reads and writes counts twice towards the limit of 10,000. There is no extra cost
for a key that is only overwritten with a plain SET, SETEX or MSET.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from vaultdb.api.auth.rights import Rights, message_key
from vaultdb.api.resp.command import RedisCommand
from vaultdb.api.resp.commands import COMMANDS, in_database, lookup_command
from vaultdb.api.resp.databases import PREFIXES
from vaultdb.api.resp.lua.flags import is_read_only
from vaultdb.api.resp.lua.jobs import (
    CHECK,
    SCRIPT,
    SCRIPT_READ_ONLY,
    ExploredKeys,
    JobDone,
    JobOutcome,
    JobRefused,
    MissingData,
    ScriptJob,
)
from vaultdb.api.resp.lua.sandbox import LuaSandbox, ScriptAborted
from vaultdb.api.resp.patterns import GlobPattern
from vaultdb.api.resp.plans import WritePlan
from vaultdb.api.resp.replies import (
    OK,
    CommandError,
    EncodedReply,
    Reply,
    ReplyLimit,
    encode,
    error,
    error_code,
    error_reply,
    simple_string,
)
from vaultdb.api.resp.session import REDIS_VERSION
from vaultdb.api.resp.txn.buffer import LogTimeNeeded, TxnBuffer
from vaultdb.api.resp.txn.pages import PageLoader
from vaultdb.errors import Rejected
from vaultdb.kv import commands

_SEEDS = 1 << 31
_MISSING_TIME = MissingData(time=True)
_NOT_ALLOWED = error("ERR This Redis command is not allowed from script")
_READ_ONLY = error("ERR Write commands are not allowed from read-only scripts.")

RequestData = Callable[[MissingData], ScriptJob]
"""Requests missing data from the api process, and waits for the job that carries it."""


class JobExecutor:
    """Executes jobs one after another, with one Lua sandbox for all of them."""

    def __init__(self) -> None:
        self._sandbox = LuaSandbox(REDIS_VERSION)

    def execute(self, job: ScriptJob, request_data: RequestData | None = None) -> JobOutcome:
        running = _RunningJob(job, request_data)
        outcome = self._run(job, running)
        return ExploredKeys(list(running.keys_read)) if job.explores else outcome

    def _run(self, job: ScriptJob, running: _RunningJob) -> JobOutcome:
        limit = ReplyLimit()
        try:
            replies = []
            for position, request in enumerate(job.requests):
                running.database = job.databases.get(position, 0)
                replies.append(encode(limit.check(self._execute_request(running, [*request])), job.protocol))
            return JobDone(replies, running.buffer.commit_command(), running.collection_bytes)
        except (ScriptAborted, LogTimeNeeded):
            return running.missing
        except CommandError as exception:
            return JobRefused(str(exception))
        except Rejected as exception:  # the changes are too large for one command
            return JobRefused(f"{error_code(exception)} {exception}")

    def _execute_request(self, running: _RunningJob, request: list[bytes]) -> Reply:
        if request[0] not in (SCRIPT, SCRIPT_READ_ONLY, CHECK):
            return running.execute(lookup_command(request), request[1:])
        source = request[1]
        try:
            running.is_read_only = is_read_only(source, by_command=request[0] == SCRIPT_READ_ONLY)
        except CommandError as exception:
            return error_reply(exception)
        if request[0] == CHECK:
            return self._sandbox.check(source) or OK
        count = int(request[2])
        keys, arguments = request[3 : 3 + count], request[3 + count :]
        return self._sandbox.run(
            source, keys, arguments, running.call, running.protocol, running.next_seed(), running.is_permitted
        )


class _RunningJob:
    """The state of a job during its execution."""

    def __init__(self, job: ScriptJob, request_data: RequestData | None) -> None:
        self._explores = job.explores
        self._request_data = request_data
        self._found = dict(job.found)
        self.keys_read: dict[bytes, None] = {}
        """The keys that the job has read, in order. They are recorded only during a trial run, whose purpose is to find
        out which keys the job's scripts use.
        """
        loader = PageLoader(self._fetch_pages, pause=lambda: None)
        self.buffer = TxnBuffer(self._found, job.wall_ms, job.log_ms, job.commands_version, loader)
        self.buffer.hash_bytes_max, self.buffer.seed = job.hash_bytes_max, job.seed
        self._subscribers = dict(job.subscribers or {})
        if job.subscribers is not None:
            self.buffer.count_subscribers = self._count_subscribers
        self.protocol = job.protocol
        self.database = 0
        self.is_read_only = False
        self.collection_bytes = 0
        self.missing = _MISSING_TIME
        """The data that the job lacked when it was aborted. The initial value asks for the time of the cluster's clock,
        because that is the only case in which a job is aborted (by LogTimeNeeded) without this attribute being set.
        """
        self._listed = dict(job.listed)
        self._seed = job.seed
        self._rights = job.rights

    def next_seed(self) -> int:
        self._seed = (self._seed + 1) % _SEEDS
        return self._seed

    def _in_database(self, command: RedisCommand) -> RedisCommand:
        return in_database(command.name, self.database) if self.database and command.for_scripts() else command

    def is_permitted(self, request: list[bytes]) -> bool | None:
        """Whether the token may execute a command. None if the command is unknown."""
        command, arguments = COMMANDS.get(request[0].upper()), request[1:]
        if command is None:
            return None
        if self._rights is None or not command.accepts(len(request)):  # the call would fail for another reason
            return True
        readable, writable = self._rights
        rights = Rights(tuple(readable), tuple(writable))
        if command.name == "publish":
            return rights.may_write(message_key(arguments[0], 0))
        if command.name == "keys":
            return rights.may_read(PREFIXES[self.database] + GlobPattern(arguments[0]).prefix)
        command = self._in_database(command)
        keys = command.keys_of(arguments)
        if command.writes and not all(map(rights.may_write, keys)):
            return False
        return all(map(rights.may_read, keys)) or _blind_write(command, arguments) is not None

    def call(self, request: list[bytes]) -> Reply:
        """Execute a command that a script has passed to `redis.call`. Raises ScriptAborted if data is missing."""
        command = COMMANDS.get(request[0].upper())
        if command is None:
            return error("ERR Unknown command called from script")
        if not command.accepts(len(request)):
            return error("ERR Wrong number of args calling command from script")
        if command.writes and self.is_read_only:
            return _READ_ONLY
        try:
            return self.execute(command, request[1:])
        except LogTimeNeeded as exception:
            raise ScriptAborted from exception

    def execute(self, command: RedisCommand, arguments: list[bytes]) -> Reply:
        """Execute a command on the buffer, and return its reply or error reply. Raises ScriptAborted or
        LogTimeNeeded.
        """
        if command.name == "time":
            seconds, ms = divmod(self.buffer.wall_ms, 1_000)
            return [b"%d" % seconds, b"%d" % (ms * 1_000)]
        if command.name in ("ping", "echo"):
            return arguments[0] if arguments else simple_string("PONG")
        if command.name == "keys":
            prefix = PREFIXES[self.database]
            if (pattern := prefix + arguments[0]) not in self._listed:
                self._fetch(MissingData(patterns=[pattern]))
            return [key.removeprefix(prefix) for key in self._listed[pattern]]
        command = self._in_database(command)
        key_command = command.for_scripts()
        if key_command is None:
            return _NOT_ALLOWED
        try:
            keys = command.keys_of(arguments)
            missing = [key for key in keys if not self.buffer.has_key(key)]
            for key in missing:  # the others have been checked
                commands.check_key(key)
            if missing:
                if (plan := _blind_write(command, arguments)) is not None:
                    return self.buffer.execute_plan(plan)  # a second plan could differ, because it depends on the time
                self._fetch(MissingData(keys=missing))
            if self._explores:
                self.keys_read.update((key, None) for key in keys if key in self._found)
            reply = key_command.execute(arguments, self.buffer)
            if command.writes and any(map(self.buffer.is_collection, keys)):
                self.collection_bytes += sum(map(len, arguments))
            return reply
        except (CommandError, Rejected) as exception:
            return EncodedReply(error_reply(exception))

    def _count_subscribers(self, channel: bytes) -> int:
        if channel not in self._subscribers:
            self._fetch(MissingData(channels=[channel]))
        return self._subscribers[channel]

    def _fetch_pages(self, addresses: list[bytes]) -> Sequence[bytes]:
        """Wait for pages. If the api process sends none, it has given up on the job, and ignores its outcome."""
        if self._request_data is None or not (pages := self._request_data(MissingData(pages=addresses)).pages):
            raise ScriptAborted
        return pages

    def _fetch(self, missing: MissingData) -> None:
        """Handle data that the job needs but was not given. In a trial run, which only finds out the keys that a script
        uses, request the data from the api process. In an ordinary run, or if the request yields nothing, record what
        is missing and raise ScriptAborted.
        """
        more = None if self._request_data is None or not self._explores else self._request_data(missing)
        if more is None or not (more.found or more.listed or more.subscribers):
            self.missing, self._request_data = missing, None
            raise ScriptAborted
        self._found.update(more.found)
        self._listed.update(more.listed)
        self._subscribers.update(more.subscribers or {})


def _blind_write(command: RedisCommand, arguments: list[bytes]) -> WritePlan | None:
    """If the command is a write that does not depend on the current values, such as a plain SET, return it as one
    command of the state machine. Otherwise return None.
    """
    try:
        plan = command.plan(arguments) if command.writes and command.plan is not None else None
    except (CommandError, Rejected):
        return None
    return plan if isinstance(plan, WritePlan) and plan.command[commands.KIND_FIELD] == commands.PUT else None
