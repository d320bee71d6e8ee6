"""The hierarchy of all errors that VaultDB raises deliberately.

Each error belongs to one of four kinds:

    VaultError
    ├── Rejected      the request had no effect, and never will
    ├── Unknown       the write may or may not have happened
    ├── Unreadable    the request succeeded, but the client's codec cannot decode a value
    └── Fatal         this process must exit; the class has an exit code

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
    """The request or an argument is malformed. The message names the field."""

    code = "bad_request"
    http_status = 400


class Unauthorized(Rejected):
    """A token is required, and it is missing or invalid."""

    code = "unauthorized"
    http_status = 401


class Forbidden(Rejected):
    """The token lacks the required right, or the request comes from another site."""

    code = "forbidden"
    http_status = 403


class NotFound(Rejected):
    """The key or route does not exist."""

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
    """The stored value cannot be returned in the requested representation."""

    code = "not_acceptable"
    http_status = 406


class BodyTimeout(Rejected):
    """The request did not arrive in time."""

    code = "body_timeout"
    http_status = 408


class ChangeRefused(Rejected):
    """A membership change or leadership transfer is not possible now."""

    code = "change_refused"
    http_status = 409


class ChangeNotYet(ChangeRefused):
    """A membership change or leadership transfer is not possible yet, but may be shortly. The caller may retry before
    it reports the error.
    """


class Conflict(Rejected):
    """The current state does not allow the command."""

    code = "conflict"
    http_status = 409


class OutOfRange(Conflict):
    """The result of an increment would be outside its bounds."""

    code = "out_of_range"


class NotANumber(Conflict):
    """An increment or a numeric comparison found a value that is not a number."""

    code = "not_a_number"


class LeaseExists(Conflict):
    """A lease with this id already exists."""

    code = "lease_exists"


class LeaseFull(Conflict):
    """No more keys can be attached to the lease."""

    code = "lease_full"


class SessionExists(Conflict):
    """A session with this id already exists."""

    code = "session_exists"


class SequenceNotOpen(Conflict):
    """The sequence number is outside the range that the session currently accepts."""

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
    """The lease does not exist, or has expired."""

    code = "lease_not_found"
    http_status = 404


class Gone(Rejected):
    """The session, cursor or revision that the request refers to no longer exists."""

    code = "gone"
    http_status = 410


class SessionNotFound(Gone):
    """The session does not exist, or has expired."""

    code = "session_not_found"


class CursorExpired(Gone):
    """The node no longer has the cursor of a scan. Start the scan again."""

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
    """The Idempotency-Key or sequence number was already used for another command."""

    code = "idempotency_mismatch"
    http_status = 422


class TooLarge(Rejected):
    """The request exceeds a size limit, which the message names."""

    code = "too_large"
    http_status = 413


class AnswerTooLarge(TooLarge):
    """A transaction reads more than one response may hold."""

    code = "answer_too_large"


class UnsupportedMedia(Rejected):
    """The encoding of the body is not supported."""

    code = "unsupported_media"
    http_status = 415


class Busy(Rejected):
    """A queue is full, or a rate limit is exceeded. Try again later."""

    code = "busy"
    http_status = 429
    retry_after_s = 1


class TooMany(Busy):
    """The cluster already holds the maximum number of such objects."""

    code = "too_many"


class HeadersTooLarge(Rejected):
    """The request line and the headers exceed their size limit."""

    code = "headers_too_large"
    http_status = 431


class NotImplementedYet(Rejected):
    """This release does not support the HTTP method or condition."""

    code = "not_implemented"
    http_status = 501


class InsufficientStorage(Rejected):
    """The disk is full, on this node or on too many others. Reads still work."""

    code = "insufficient_storage"
    http_status = 507
    retry_after_s = 5


class Unavailable(Rejected):
    """No node can be reached, there is no leader or quorum, or a process is restarting."""

    code = "unavailable"
    http_status = 503
    retry_after_s = 1


class Untrusted(Unavailable):
    """The TLS handshake failed, or the server is not a VaultDB node. Retrying does not help until a certificate or an
    address is changed.
    """


class NotLeader(Unavailable):
    """This Raft node is not the leader. Its driver forwards the request, or waits for an election."""

    code = "not_leader"


class TooStale(Unavailable):
    """The node or mirror has been out of contact for longer than the read allows."""

    code = "too_stale"


class TooMuchAtOnce(Unavailable):
    """The writes of one log entry together read or delete too much."""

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
    """VaultDB has detected a bug in itself. The message has the values involved."""

    code = "broken_invariant"
    exit_code = ExitCode.BROKEN_INVARIANT


class AddressTaken(Fatal):
    """A port or socket path is in use."""

    code = "address_taken"
    exit_code = ExitCode.ADDRESS_TAKEN


class AlreadyOwned(Fatal):
    """Another running process owns the data directory."""

    code = "already_owned"
    exit_code = ExitCode.ALREADY_OWNED


class IoFailed(Fatal):
    """A disk operation failed. A restart reads the disk again."""

    code = "io_failed"
    exit_code = ExitCode.IO_FAILED


class CorruptData(Fatal):
    """Durable data is damaged or unreadable. A restart cannot repair it."""

    code = "corrupt_data"
    exit_code = ExitCode.CORRUPT_DATA


class NotRebuilt(Fatal):
    """The node needs a rebuild, but may not be rebuilt automatically at present."""

    code = "not_rebuilt"
    exit_code = ExitCode.UNAVAILABLE


class WrongIdentity(Fatal):
    """The data directory belongs to another node or cluster."""

    code = "wrong_identity"
    exit_code = ExitCode.CONFIG


class WrongRelease(Fatal):
    """The cluster or the data uses formats that this release does not know."""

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
