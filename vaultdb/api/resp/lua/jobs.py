"""What the api process asks of the process for scripts, and what it hears. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from vaultdb.kv import commands

SCRIPT = b"EVAL"
SCRIPT_READ_ONLY = b"EVAL_RO"
CHECK = b"CHECK"
"""[CHECK, text] compiles a script without running it. The answer is OK or an error."""


class ScriptJob(NamedTuple):
    requests: Sequence[Sequence[bytes]]
    """Commands with their names. A script is [EVAL or EVAL_RO, text, number of keys, key or argument, …]."""
    found: Mapping[bytes, Any]
    """The keys that were read, as they were."""
    wall_ms: int
    log_ms: int | None
    """As for View."""
    protocol: int
    listed: Mapping[bytes, Sequence[bytes]]
    """The keys that match each pattern that a script has asked for."""
    seed: int
    """Of random numbers. Below 2^31."""
    commands_version: int
    """As for View."""
    subscribers: Mapping[bytes, int] | None = None
    """The number of subscribers of each channel that a script has published on. None if the node has none at all."""
    rights: tuple[Sequence[bytes], Sequence[bytes]] | None = None
    """The prefixes that the token may read and write, for `redis.acl_check_cmd` only: the api process enforces them."""
    explores: bool = False
    """Whether the job runs only to find out which keys it uses. It then waits after each Wanted, until the next Job
    brings what was missing, and ends with Explored.
    """


class JobDone(NamedTuple):
    replies: list[Any]
    """Of the requests. Those of scripts are ready to be sent."""
    command: commands.Command | None
    """Makes the changes. None if there are none."""


class JobRefused(NamedTuple):
    """The requests cannot be carried out together, and nothing is done."""

    reason: str
    """As of a Refusal."""


class RunnerExit(NamedTuple):
    """How the last runner ended."""

    signal: int
    """0 if there was none."""
    jobs: int
    """The number that it had finished."""


class MissingData(NamedTuple):
    """What is missing."""

    keys: Sequence[bytes] = ()
    patterns: Sequence[bytes] = ()
    time: bool = False
    channels: Sequence[bytes] = ()


class ExploredKeys(NamedTuple):
    """The end of a job that explores."""

    keys: Sequence[bytes]
    """The keys that it has read."""


JobOutcome = JobDone | MissingData | JobRefused | ExploredKeys
OUTCOMES: tuple[type[JobOutcome], ...] = (JobDone, MissingData, JobRefused, ExploredKeys)
"""An outcome is sent as its place here, and its fields."""
