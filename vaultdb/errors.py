"""The hierarchy of all errors that VaultDB raises deliberately.

::

    VaultError
    ├── Rejected              the request had no effect, and never will
    │   ├── BadRequest        400  the request is malformed; the message names the field
    │   ├── Unauthorized      401  a token is required, and it is missing or invalid
    │   ├── Forbidden         403  the token lacks the right, or the write is a cross-site request
    │   ├── NotFound          404  no such key or route
    │   ├── MethodNotAllowed  405  the route exists, the method does not
    │   ├── NotAcceptable     406  the stored value has no such representation
    │   ├── BodyTimeout       408  the request did not arrive in time
    │   ├── ChangeRefused     409  a membership change or leadership transfer is not possible now
    │   ├── Conflict          409  the current state does not allow the command
    │   │   ├── OutOfRange, NotANumber, LeaseExists, LeaseFull, SessionExists, SequenceNotOpen
    │   │   ├── Contended     ---  client only: a transaction function met conflicts until its timeout
    │   │   └── Taken, Lost   ---  client only: another owner holds the lock, or it is no longer held
    │   ├── LeaseNotFound     404  no such lease, or it has expired
    │   ├── Gone              410  the session, cursor or revision that the request refers to no longer exists
    │   │   ├── SessionNotFound, CursorExpired, Compacted
    │   │   └── Gap           ---  client only: entries of a tape were deleted before a consumer read them
    │   ├── PreconditionFailed 412  If-Match, If-None-Match or if_revision does not hold
    │   ├── TooLarge          413  a limit of limits.py is exceeded; the message names it
    │   │   └── AnswerTooLarge 413  a transaction reads more than one response may hold
    │   ├── UnsupportedMedia  415  the encoding of the body is not supported
    │   ├── IdempotencyMismatch 422  the Idempotency-Key or sequence number was used for another command
    │   ├── Busy              429  a bounded queue is full; try again later
    │   │   └── TooMany       429  the cluster holds the maximum number of such objects
    │   ├── HeadersTooLarge   431  request line and headers are over their limit
    │   ├── InsufficientStorage 507  the disk is full, here or on too many nodes; reads still work
    │   ├── NotImplementedYet 501  this release does not support the HTTP method or condition
    │   ├── Unavailable       503  no leader, no quorum, or a process is restarting
    │   │   ├── NotLeader     503  this Raft node is not the leader (the driver forwards or waits)
    │   │   ├── TooStale      503  this node has not heard from a leader for longer than the read allows
    │   │   └── TooMuchAtOnce 503  the writes of one log entry together read or delete too much
    │   └── ConfigInvalid     ---  the configuration has errors, all of which are listed
    ├── Unreadable            ---  client only: its codec cannot decode a value
    ├── Unknown               504  the write may or may not have happened
    │   └── Undecided         ---  client only: the outcome is still unknown after all retries
    │       └── Incomplete    ---  client only: a deletion in several steps failed after deleting some keys
    └── Fatal                 ---  this process must exit; the class has an exit code
        ├── BrokenInvariant    70  a bug; the message has the values involved
        ├── AddressTaken       71  a port or socket path is in use
        ├── AlreadyOwned       73  another running process owns the data directory
        ├── IoFailed           74  a disk operation failed; a restart re-reads the disk
        ├── CorruptData        65  durable data is damaged or unreadable; a restart cannot repair it
        ├── WrongIdentity      78  the data directory belongs to another node or cluster
        └── WrongRelease       78  the cluster, or the data, uses formats that this release does not know

The exceptions of a library are translated in the one module that imports it.

`http_status` is the status of the response, `retry_after_s` becomes its Retry-After header, `code` is the stable,
machine-readable name, and `about` has machine-readable details. An error from the state machine also has `revision`,
the store's revision at that time, and `replayed`, which is true if it is the stored result of an earlier attempt.
"""

from __future__ import annotations

import copyreg
import json
from collections.abc import Mapping
from enum import IntEnum
from types import MappingProxyType
from typing import Any, Self

_SHOWN_CHARACTERS = 60
_DETAIL_CHARACTERS_MAX = 4_096
"""The maximum length of a string in `VaultError.about`. It is that of the longest key."""


class ExitCode(IntEnum):
    """The exit codes of VaultDB's processes, which follow sysexits.h. The supervisor's restart policy depends on
    them.
    """

    CLEAN = 0
    USAGE = 64
    CORRUPT_DATA = 65
    UNAVAILABLE = 69
    """The process cannot do its work at present."""
    BROKEN_INVARIANT = 70
    ADDRESS_TAKEN = 71
    ALREADY_OWNED = 73
    IO_FAILED = 74
    CONFIG = 78
    ORPHANED = 79
    """The process exited because its supervisor disappeared."""


class VaultError(Exception):
    """The base class of all errors. `str(error)` is a one-line message for people."""

    code = "error"
    http_status = 500
    retry_after_s: int | None = None
    revision: int | None = None
    replayed = False
    is_answer = False
    """True if a node sent this error, and false if the client raised it without a response."""
    about: Mapping[str, Any] = MappingProxyType({})
    """Machine-readable details of the message, such as `key`, `field`, or `operation` (the index in a batch)."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without calling `__init__`, whose parameters differ from `args` in some subclasses."""
        return copyreg.__newobj__, (type(self), *self.args), self.__dict__  # type: ignore[attr-defined]

    def naming(self, **about: Any) -> Self:
        """Add details to `about`, truncating very long strings, and return this error."""
        cut = {
            name: detail[:_DETAIL_CHARACTERS_MAX] if isinstance(detail, str) else detail
            for name, detail in about.items()
        }
        self.about = {**self.about, **cut}
        return self

    @property
    def title(self) -> str:
        """A readable form of `code`, which is the same for all errors of a class."""
        return self.code.replace("_", " ")


class Rejected(VaultError):
    """The request had no effect and never will, so it is safe to send it again."""

    code = "rejected"
    http_status = 400


class BadRequest(Rejected):
    code = "bad_request"
    http_status = 400


class Unauthorized(Rejected):
    code = "unauthorized"
    http_status = 401


class Forbidden(Rejected):
    code = "forbidden"
    http_status = 403


class NotFound(Rejected):
    code = "not_found"
    http_status = 404


class MethodNotAllowed(Rejected):
    """The route does not support the method. `allowed` is the value of the response's Allow header."""

    code = "method_not_allowed"
    http_status = 405

    def __init__(self, method: str, allowed: str) -> None:
        self.allowed = allowed
        super().__init__(f"this route does not support the method {method}; use {allowed}")


class NotAcceptable(Rejected):
    code = "not_acceptable"
    http_status = 406


class BodyTimeout(Rejected):
    code = "body_timeout"
    http_status = 408


class ChangeRefused(Rejected):
    code = "change_refused"
    http_status = 409


class ChangeNotYet(ChangeRefused):
    """A membership change or leadership transfer is not possible yet, but may be shortly. The caller may retry before
    it reports the error.
    """


class Conflict(Rejected):
    code = "conflict"
    http_status = 409


class OutOfRange(Conflict):
    code = "out_of_range"


class NotANumber(Conflict):
    code = "not_a_number"


class LeaseExists(Conflict):
    code = "lease_exists"


class LeaseFull(Conflict):
    code = "lease_full"


class SessionExists(Conflict):
    code = "session_exists"


class SequenceNotOpen(Conflict):
    code = "sequence_not_open"


class Contended(Conflict):
    """Raised by the client when other writes keep invalidating a transaction function until its timeout. Nothing was
    written, so the call can be repeated. Its `code` is that of Conflict.
    """


class Taken(Conflict):
    """Raised by the client when another owner still holds a lock at the end of the waiting time."""

    code = "taken"


class Lost(Conflict):
    """Raised by the client when a lease, lock or leadership is not held, or no longer held."""

    code = "lost"


class LeaseNotFound(Rejected):
    code = "lease_not_found"
    http_status = 404


class Gone(Rejected):
    code = "gone"
    http_status = 410


class SessionNotFound(Gone):
    code = "session_not_found"


class CursorExpired(Gone):
    code = "cursor_expired"


class Compacted(Gone):
    """The revision that a watch or a historical read needs is no longer kept."""

    code = "compacted"


class Gap(Gone):
    """Raised by the client when the entries `first` to `last` of a tape were deleted before a consumer read them."""

    code = "gap"

    def __init__(self, prefix: str, first: int, last: int) -> None:
        self.first = first
        self.last = last
        super().__init__(f"the entries {first} to {last} of {prefix!r} were deleted before they were consumed")


class PreconditionFailed(Rejected):
    """A condition of the write does not hold. `key_revision` is the key's revision, or 0 if it does not exist."""

    code = "precondition_failed"
    http_status = 412

    def __init__(self, sentence: str, key_revision: int) -> None:
        self.key_revision = key_revision
        super().__init__(sentence)


class IdempotencyMismatch(Rejected):
    code = "idempotency_mismatch"
    http_status = 422


class TooLarge(Rejected):
    code = "too_large"
    http_status = 413


class AnswerTooLarge(TooLarge):
    code = "answer_too_large"


class UnsupportedMedia(Rejected):
    code = "unsupported_media"
    http_status = 415


class Busy(Rejected):
    code = "busy"
    http_status = 429
    retry_after_s = 1


class TooMany(Busy):
    code = "too_many"


class HeadersTooLarge(Rejected):
    code = "headers_too_large"
    http_status = 431


class NotImplementedYet(Rejected):
    code = "not_implemented"
    http_status = 501


class InsufficientStorage(Rejected):
    code = "insufficient_storage"
    http_status = 507
    retry_after_s = 5


class Unavailable(Rejected):
    code = "unavailable"
    http_status = 503
    retry_after_s = 1


class Untrusted(Unavailable):
    """The TLS handshake failed, or the server is not a VaultDB node. Retrying does not help until a certificate or an
    address is changed.
    """


class NotLeader(Unavailable):
    code = "not_leader"


class TooStale(Unavailable):
    code = "too_stale"


class TooMuchAtOnce(Unavailable):
    code = "too_much_at_once"


class ConfigInvalid(Rejected):
    """The configuration cannot be used. `faults` has a message for every error found."""

    code = "config_invalid"

    def __init__(self, source: str, faults: list[str]) -> None:
        self.source = source
        self.faults = faults
        super().__init__(f"{source}: " + "; ".join(faults))


class Unreadable(VaultError):
    """Raised by the client when its codec cannot decode a value. The request itself, including any write, succeeded.

    `about["key"]` is the key, and `__cause__` is the codec's exception. Other keys remain readable:

    - With `scan`, `watch` and `changes`, `next` raises the error once per affected key, and you can keep iterating.
      The next event of a watch lists these keys in `unreadable`.
    - A mirror logs a warning, lists the key in the event's `unreadable`, and continues. Until the value is replaced,
      reading it raises the error, even through `items()` or `snapshot()`.
    - With `get_many`, `snapshot`, `txn`, `history`, `diff` and `preview_revert`, the error's `result` holds the full
      result, with an Unreadable in place of each undecodable value.
    - In a batch, only the affected operation fails.
    """

    code = "unreadable"
    value = b""
    """The stored bytes that could not be decoded."""
    number: int | None = None
    """The number of the entry, if a consumer of a tape raised the error."""
    result: Any = None
    """For a call that returns several values: its result, with an Unreadable in place of each undecodable value."""


class Unknown(VaultError):
    """The write may have happened or may still happen."""

    code = "unknown_outcome"
    http_status = 504
    retry_after_s: int | None = 1


class Undecided(Unknown):
    """Raised by the client when a write's outcome is still unknown after all retries. It may yet take effect."""


class Incomplete(Undecided):
    """Raised by the client when `delete_range` or `trim` fails after it has deleted some keys.

    `deleted` is their number, and `__cause__` is the error of the step that failed. If that error is Undecided, more
    keys may have been deleted.
    """

    code = "incomplete"

    def __init__(self, deleted: int, cause: VaultError) -> None:
        self.deleted = deleted
        self.about = {**cause.about, "deleted": deleted}
        super().__init__(f"the deletion stopped after {deleted:,} keys: {cause}; repeat it to delete the rest")


class Fatal(VaultError):
    """The process cannot continue. Its main loop logs the message and exits with `exit_code`."""

    code = "fatal"
    exit_code = ExitCode.BROKEN_INVARIANT


class BrokenInvariant(Fatal):
    code = "broken_invariant"
    exit_code = ExitCode.BROKEN_INVARIANT


class AddressTaken(Fatal):
    code = "address_taken"
    exit_code = ExitCode.ADDRESS_TAKEN


class AlreadyOwned(Fatal):
    code = "already_owned"
    exit_code = ExitCode.ALREADY_OWNED


class IoFailed(Fatal):
    code = "io_failed"
    exit_code = ExitCode.IO_FAILED


class CorruptData(Fatal):
    code = "corrupt_data"
    exit_code = ExitCode.CORRUPT_DATA


class NotRebuilt(Fatal):
    """The node needs a rebuild, but may not be rebuilt automatically at present."""

    code = "not_rebuilt"
    exit_code = ExitCode.UNAVAILABLE


class WrongIdentity(Fatal):
    code = "wrong_identity"
    exit_code = ExitCode.CONFIG


class WrongRelease(Fatal):
    code = "wrong_release"
    exit_code = ExitCode.CONFIG


REJECTIONS: dict[str, type[Rejected]] = {
    leaf.code: leaf
    for leaf in (
        BadRequest,
        Unauthorized,
        Forbidden,
        NotFound,
        BodyTimeout,
        ChangeRefused,
        TooLarge,
        Busy,
        InsufficientStorage,
        Unavailable,
        NotLeader,
        TooStale,
    )
}
"""Maps error codes to exception classes, to recreate the errors that another process sent as (code, message)."""

FAILURES: dict[str, type[Rejected]] = {
    leaf.code: leaf
    for leaf in (
        OutOfRange,
        NotANumber,
        LeaseNotFound,
        LeaseExists,
        LeaseFull,
        SessionNotFound,
        SessionExists,
        SequenceNotOpen,
        IdempotencyMismatch,
        TooMany,
        AnswerTooLarge,
        TooMuchAtOnce,
        Busy,
    )
}
"""Maps error codes to exception classes, for commands that fail in the state machine. It reports such a failure as
[code, message, details].
"""


def shown(name: str | bytes) -> str:
    """Quote and truncate a string from a request, so that it can be included in an error message."""
    text = name if isinstance(name, str) else name[: 5 * _SHOWN_CHARACTERS].decode(errors="replace")
    return json.dumps(text if len(text) <= _SHOWN_CHARACTERS else text[: _SHOWN_CHARACTERS - 3] + "...")
