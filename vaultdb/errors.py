"""Every error that VaultDB raises on purpose, in one tree.

::

    VaultError
    ├── Rejected              nothing happened, and nothing will
    │   ├── BadRequest        400  the request is malformed; the sentence names the field
    │   ├── Unauthorized      401  the node takes requests with a token only, and there is none, or it is not valid
    │   ├── Forbidden         403  the token may not do this, or a page of another site sends this write
    │   ├── NotFound          404  no such key or route
    │   ├── MethodNotAllowed  405  the route exists, the method does not
    │   ├── NotAcceptable     406  the stored value has no such representation
    │   ├── BodyTimeout       408  the request did not arrive in time
    │   ├── ChangeRefused     409  a change of members or leader that cannot be made now; the sentence says why
    │   ├── Conflict          409  the state does not allow the command (each leaf has a code of its own)
    │   │   ├── OutOfRange, NotANumber, LeaseExists, LeaseFull, SessionExists, SequenceNotOpen
    │   │   └── Taken, Lost   ---  of the client: a lock is another's, or is not held any more
    │   ├── LeaseNotFound     404  no such lease, or it has expired
    │   ├── Gone              410  what the request goes on from is there no more
    │   │   └── SessionNotFound, CursorExpired, Compacted
    │   ├── PreconditionFailed 412  If-Match, If-None-Match or if_revision does not hold
    │   ├── TooLarge          413  over a limit of limits.py; the sentence names it
    │   │   └── AnswerTooLarge 413  what a transaction reads is more than one answer may hold
    │   ├── UnsupportedMedia  415  the body is encoded in a way that is not understood
    │   ├── IdempotencyMismatch 422  the same Idempotency-Key or sequence came with another command before
    │   ├── Busy              429  a bounded queue is full; try again later
    │   │   └── TooMany       429  a bound on what the cluster keeps is reached
    │   ├── HeadersTooLarge   431  request line and headers are over their limit
    │   ├── InsufficientStorage 507  the disk is full, here or on too many nodes; reads go on
    │   ├── NotImplementedYet 501  a method or condition of HTTP that this release does not know
    │   ├── Unavailable       503  no leader, no quorum, or a process is restarting
    │   │   ├── NotLeader     503  this core is not the leader (the driver forwards or waits)
    │   │   ├── TooStale      503  this node has not heard of a leader for longer than the read allows
    │   │   └── TooMuchAtOnce 503  the writes that came at the same time read or remove too much together
    │   └── ConfigInvalid     ---  the configuration has faults, all of them listed
    ├── Unreadable            ---  of the client: a value was not written with its codec
    ├── Unknown               504  the write may or may not have happened
    │   └── Undecided         ---  the same of a client that has asked for as long as it was given
    └── Fatal                 ---  this process must end; carries an exit code
        ├── BrokenInvariant    70  a bug: the message holds the numbers
        ├── AddressTaken       71  a port or socket path is in use
        ├── AlreadyOwned       73  another running process owns the data directory
        ├── IoFailed           74  a disk operation failed; a restart re-reads the disk
        ├── CorruptData        65  durable data is damaged or unreadable; a restart cannot cure it
        ├── WrongIdentity      78  the data directory belongs to another node or cluster
        └── WrongRelease       78  the cluster, or the data, uses formats that this program does not know

Foreign exceptions are translated in the one module that imports their library. `http_status` is what the
API answers; `retry_after_s` becomes Retry-After; `code` is the stable, machine-readable name; `about` goes beside the
sentence, for programs. `revision` and `replayed` belong to errors that the state machine answered: the store's revision
then, and whether it is a stored answer.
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
"""As many as the longest key may have."""


class ExitCode(IntEnum):
    """How a VaultDB process ended (numbers after sysexits.h). The supervisor's policy is a table over these."""

    CLEAN = 0
    USAGE = 64
    CORRUPT_DATA = 65
    UNAVAILABLE = 69
    """Its work cannot be done now."""
    BROKEN_INVARIANT = 70
    ADDRESS_TAKEN = 71
    ALREADY_OWNED = 73
    IO_FAILED = 74
    CONFIG = 78
    ORPHANED = 79
    """The supervisor disappeared; the child ended itself."""


class VaultError(Exception):
    """Root of the tree. `str(error)` is one sentence for a human."""

    code = "error"
    http_status = 500
    retry_after_s: int | None = None
    revision: int | None = None
    replayed = False
    is_answer = False
    """A node has said so; what a client says of a node that it did not hear is none."""
    about: Mapping[str, Any] = MappingProxyType({})
    """The things named in the sentence, for programs: `operation`, the place among many, `key`, `field` and so on."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Some classes make their sentence of other arguments than `args`."""
        return copyreg.__newobj__, (type(self), *self.args), self.__dict__  # type: ignore[attr-defined]

    def naming(self, **about: Any) -> Self:
        """The same error, which is about these too; what is longer than any name is cut."""
        cut = {
            name: detail[:_DETAIL_CHARACTERS_MAX] if isinstance(detail, str) else detail
            for name, detail in about.items()
        }
        self.about = {**self.about, **cut}
        return self

    @property
    def title(self) -> str:
        """The class of the error in words, the same for every instance."""
        return self.code.replace("_", " ")


class Rejected(VaultError):
    """Nothing happened and nothing will: the request may safely be sent again."""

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
    """`allowed` lists the methods of the route, as the Allow header wants them."""

    code = "method_not_allowed"
    http_status = 405

    def __init__(self, method: str, allowed: str) -> None:
        self.allowed = allowed
        super().__init__(f"{method} is not a method of this route; it has {allowed}")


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
    """It may be possible in a moment: whoever passes it on may try again first."""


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


class Taken(Conflict):
    """Raised by the client: another one holds the lock, for longer than was to be waited."""

    code = "taken"


class Lost(Conflict):
    """Raised by the client: a lease, a lock or a leadership is not held, or not any more."""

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
    """What a watch would go on with, or what a revision had, is no longer kept."""

    code = "compacted"


class PreconditionFailed(Rejected):
    """`key_revision` is the revision of the key's value; 0 without one."""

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
    """Caller and node did not come to speak TLS, or what answers is no node. That stays so until somebody changes a
    certificate or an address.
    """


class NotLeader(Unavailable):
    code = "not_leader"


class TooStale(Unavailable):
    code = "too_stale"


class TooMuchAtOnce(Unavailable):
    code = "too_much_at_once"


class ConfigInvalid(Rejected):
    """The configuration cannot be used. `faults` lists every fault found, one sentence each."""

    code = "config_invalid"

    def __init__(self, source: str, faults: list[str]) -> None:
        self.source = source
        self.faults = faults
        super().__init__(f"{source}: " + "; ".join(faults))


class Unreadable(VaultError):
    """Raised by the client, whose codec cannot read a value. It says nothing about writes: what was asked was done."""

    code = "unreadable"
    result: Any = None
    """For a call that returns several values: its result, with an Unreadable in place of each undecodable value."""


class Unknown(VaultError):
    """The write may have happened or may still happen."""

    code = "unknown_outcome"
    http_status = 504
    retry_after_s: int | None = 1


class Undecided(Unknown):
    """Raised by the client. It may also happen yet."""


class Fatal(VaultError):
    """This process cannot go on. Its main loop logs the sentence and exits with `exit_code`."""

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
    """The node is not rebuilt by itself for now."""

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
"""For errors that crossed a process boundary as (code, sentence)."""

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
    )
}
"""For what the state machine answers as FAILED: [code, sentence, {name: what it is about}]."""


def shown(name: str | bytes) -> str:
    """A piece of a request, short and printable, as it may stand in a sentence."""
    text = name if isinstance(name, str) else name[: 5 * _SHOWN_CHARACTERS].decode(errors="replace")
    return json.dumps(text if len(text) <= _SHOWN_CHARACTERS else text[: _SHOWN_CHARACTERS - 3] + "...")
