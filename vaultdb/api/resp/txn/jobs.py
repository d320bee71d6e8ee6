"""The jobs that the api process sends to the script process, and the outcomes of executing a transaction."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.api.resp.replies import CommandError, LimitExceeded, TryAgain
from vaultdb.api.resp.txn.buffer import StepChanges
from vaultdb.kv import commands
from vaultdb.versions import FIRST

SCRIPT = b"EVAL"
SCRIPT_READ_ONLY = b"EVAL_RO"
CHECK = b"CHECK"
"""The request [CHECK, source] compiles a script without running it. The reply is OK or an error."""


class ScriptJob(NamedTuple):
    """One attempt of a transaction that contains scripts, with all the data that it may use."""

    requests: Sequence[Sequence[bytes]]
    """The commands, each with its name. A script is [EVAL or EVAL_RO, source, number of keys, key or argument, …]."""
    found: Mapping[bytes, Any]
    """The values of the declared keys. The commit compares all of them."""
    wall_ms: int
    log_ms: int | None
    """A reading of the replicated clock by which keys expire, or None if that clock has not been read. The reading may
    be slightly behind the clock, but is never ahead of it.
    """
    protocol: int
    listed: Mapping[bytes, Sequence[bytes]]
    """The keys that match each pattern that a script has passed to KEYS."""
    seed: int
    """The seed for the scripts' random numbers. It is below 2^31."""
    commands_version: int
    """The version of the state machine's command format that the cluster uses."""
    subscribers: Mapping[bytes, int] | None = None
    """The number of subscribers of each channel that a script has published on. None if this node has no subscribers on
    any channel.
    """
    rights: tuple[Sequence[bytes], Sequence[bytes]] | None = None
    """The key prefixes that the client's token may read and write. They are used only to answer `redis.acl_check_cmd`;
    the api process enforces the rights.
    """
    spare: Mapping[bytes, Any] = {}
    """The values of undeclared keys that the scripts will probably use. The commit compares only those that they do."""
    may_wait: bool = False
    """Whether the job asks for the data that it lacks and waits for a job without requests that carries it, instead of
    aborting. It must then be the only job that its process has been sent.
    """
    has_permit: bool = False
    pages: Sequence[bytes] = ()
    """The pages that a waiting job has asked for, or at least the first one."""
    looks_ahead: bool = False
    """Whether a waiting job may skip the next commands that lack pages (lua/look_ahead.py)."""
    guesses: bool = False
    """Whether a waiting job must guess instead (scripts/fetcher.py)."""
    hash_bytes_max: int = limits.VALUE_BYTES_MAX
    databases: Mapping[int, int] = {}
    """The database of each request that was not sent in database 0, by its position."""
    scopes: Sequence[bytes] = ()
    """The prefixes of the keys whose events the commit must publish (pubsub/events.py)."""
    step_ends: Sequence[int] = ()
    """The positions of the requests after which a step ends (steps.py), if the changes are committed in steps."""


EMPTY_JOB = ScriptJob([], {}, 0, None, 2, {}, 0, FIRST.commands)


class JobDone(NamedTuple):
    """The job ran to its end. Its changes have not been committed yet."""

    replies: list[Any]
    """One reply for each request of the job. If the job ran in the script process, the replies are already encoded in
    RESP.
    """
    command: commands.Txn | None
    """The command that commits the changes, or None if there are none."""
    collection_bytes: int = 0
    """The size of the arguments with which scripts have changed collections. It counts towards the token's limit."""
    used_keys: Sequence[bytes] = ()
    """The undeclared keys that scripts have read."""
    refusals: Sequence[tuple[int, str, str]] = ()
    """The unsupported commands that the requests have called: the position of the request, the name and the reason."""
    records: int = 0
    """`TxnBuffer.records` of a job with scripts. They do not count towards the token's limit."""
    steps: Sequence[StepChanges] = ()
    """The changes of each step, in place of `command`."""


class JobRefused(NamedTuple):
    """The job failed as a whole, and nothing was changed."""

    reason: str
    """The error message, which begins with a Redis error code."""
    is_temporary: bool = False

    def error(self) -> CommandError:
        return (TryAgain if self.is_temporary else LimitExceeded)(self.reason)


class RunnerExit(NamedTuple):
    """Describes how a runner, a forked process that executes scripts, has ended."""

    signal: int
    """The signal that ended it, or 0 if there was none."""
    jobs: int
    """The number of jobs that it had finished."""


class MissingData(NamedTuple):
    """The data that a job needs but was not given: keys, results of KEYS, the time by which keys expire, subscriber
    counts, the pages at some addresses, or a permit.
    """

    keys: Sequence[bytes] = ()
    patterns: Sequence[bytes] = ()
    time: bool = False
    channels: Sequence[bytes] = ()
    pages: Sequence[bytes] = ()
    permit: bool = False
    are_guessed: bool = False
    """Whether the job may not need `keys` after all, because it has guessed. They include those that it did have."""
    is_waiting: bool = False
    """Whether the job is waiting for the data. Otherwise it has been aborted."""


JobOutcome = JobDone | MissingData | JobRefused
OUTCOMES: tuple[type[JobOutcome], ...] = (JobDone, MissingData, JobRefused)
"""The outcome types. An outcome is sent as the index of its type here, followed by its fields."""
