"""Encodes replies and errors in RESP2 or RESP3. This module does no I/O.

The first word of an error is a code for programs:

    UNKNOWN      the write may have happened, or may still happen; this is true of no other error
    CLUSTERDOWN  there is no leader or no quorum, or this node is stopping; another node may succeed
    TRYAGAIN     the node is overloaded, or other clients changed the same keys; a retry may succeed
    OOM          the disk is full
    NOAUTH       the node requires a token: AUTH <token>
    NOPERM       the token does not allow the command
    ERR          everything else
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.errors import (
    BadRequest,
    Busy,
    Forbidden,
    InsufficientStorage,
    NotANumber,
    OutOfRange,
    Rejected,
    TooLarge,
    TooMuchAtOnce,
    Unauthorized,
    Unavailable,
    Unknown,
    VaultError,
)
from vaultdb.kv.store import COLLECTION_FIELDS, VALUE_FIELD, is_collection

Reply = Any
"""A reply before encoding: bytes, int, float, None, EncodedReply, Blocked, or a list or dict of these."""


class EncodedReply(bytes):
    """A reply that is already in wire format."""


class Refusal(NamedTuple):
    """Says for `status` why we have refused a command that Redis would execute. It names no key."""

    command: str
    """The name of the command, or "" if it is that of the request."""
    reason: str
    """It is empty if `status` leaves the refusal out, because Redis does not have the command."""
    is_limit: bool = False


class RefusalReply(EncodedReply):
    """The error reply to a request that Redis would execute, or any reply of a script that has made such calls."""

    refusals: Sequence[Refusal]

    @classmethod
    def of(cls, encoded: bytes, refusals: Sequence[Refusal]) -> RefusalReply:
        reply = cls(encoded)
        reply.refusals = refusals
        return reply


class SetReply(list[Reply]):
    """A set in RESP3, and an array in RESP2."""


class PairsReply(list[Reply]):
    """Alternating members and values: an array of pairs in RESP3, and a flat array in RESP2."""

    def nested(self) -> list[Reply]:
        return [self[index : index + 2] for index in range(0, len(self), 2)]


class StreamsReply(PairsReply):
    """Alternating keys and their entries: a map in RESP3, and an array of pairs in RESP2."""

    further_readers: int | None = None
    """How many more such requests would find an entry, or None if all would."""


class CommandError(Exception):
    """A command failed without any effect. The message is sent to the client, and begins with the error code."""


class LimitExceeded(CommandError):
    """A command that Redis would execute has exceeded one of our limits. Its whole transaction fails."""


class TryAgain(CommandError):
    """The cause may not recur on a retry. The message begins with TRYAGAIN."""


class NoGroup(CommandError):
    """A stream or its consumer group does not exist. The message begins with NOGROUP."""


class Unsupported(CommandError):
    """Redis would execute the command, but we never do. The message gives the reason, and any remedy."""

    def __init__(self, message: str, refusal: Refusal | None = None) -> None:
        super().__init__(message)
        self.refusal = refusal


OK = EncodedReply(b"+OK\r\n")
QUEUED = EncodedReply(b"+QUEUED\r\n")
NULL_ARRAY = EncodedReply(b"*-1\r\n")
"""The null array of RESP2. `encode` replaces it with the single null type of RESP3."""
_WRONG_PORT_MESSAGE = b"this is the Redis port; connect to the HTTP port, which is 11000 by default\n"
WRONG_PORT_RESPONSE = EncodedReply(
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%b"
    % (len(_WRONG_PORT_MESSAGE), _WRONG_PORT_MESSAGE)
)
_NULL = EncodedReply(b"_\r\n")


class Blocked(NamedTuple):
    """The reply of a blocking command that has found nothing yet. It is run again when one of the keys changes."""

    keys: Sequence[bytes]
    timeout_ms: int
    """How long the command waits before it replies NULL_ARRAY, or 0 for no limit."""
    reply: Reply = NULL_ARRAY
    """The reply inside MULTI and scripts, where nothing waits."""
    arguments: list[bytes] | None = None
    """The arguments for later runs, if they differ."""
    elements: int = 1
    """The number of elements that a pop takes at most."""
    audience: Hashable = None
    """Equal for the readers of streams that would find the same entries."""


WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"
NO_SUCH_KEY = "ERR no such key"
SYNTAX = "ERR syntax error"
NOT_AN_INTEGER = "ERR value is not an integer or out of range"
NOT_A_FLOAT = "ERR value is not a valid float"
OVERFLOW = "ERR increment or decrement would overflow"

_ERROR_CODES: tuple[tuple[type[VaultError], str], ...] = (
    (Unknown, "UNKNOWN"),
    (InsufficientStorage, "OOM"),
    (Unauthorized, "NOAUTH"),
    (Forbidden, "NOPERM"),
    (TooMuchAtOnce, "TRYAGAIN"),
    (Busy, "TRYAGAIN"),
    (Unavailable, "CLUSTERDOWN"),
)
_STATUSES = {code.encode(): kind.http_status for kind, code in _ERROR_CODES}
_INTERNAL_ERROR = "UNKNOWN internal error; see the node's log for details"
_LINE_ENDS = str.maketrans("\r\n", "  ")


_ELEMENT_BYTES_MIN = 8
"""Even the smallest element of a reply counts as this many bytes, so that their number is limited too."""
REPLY_TOO_LARGE = f"ERR the reply would exceed the limit of {limits.REDIS_ANSWER_BYTES_MAX} bytes; request fewer values"


def reply_bytes(reply: Reply) -> int:
    """Return the total size of the values in a reply. A value counts each time that it occurs."""
    if isinstance(reply, bytes):
        return max(len(reply), _ELEMENT_BYTES_MIN)
    if isinstance(reply, list):
        return sum(map(reply_bytes, reply))
    if type(reply) is dict:
        return sum(map(reply_bytes, reply)) + sum(map(reply_bytes, reply.values()))
    return _ELEMENT_BYTES_MIN


class ReplyLimit:
    """Limits the total size of the parts of one reply, while they are produced and before they are encoded."""

    def __init__(self) -> None:
        self._remaining_bytes = limits.REDIS_ANSWER_BYTES_MAX

    def check(self, part: Reply) -> Reply:
        """Return `part`, or raise CommandError if it does not fit."""
        self._remaining_bytes -= reply_bytes(part)
        if self._remaining_bytes < 0:
            raise LimitExceeded(REPLY_TOO_LARGE)
        return part

    def call(self, handler: Callable[[], Reply]) -> Reply:
        """Return the reply of `handler`. Raise CommandError if it does not fit, without a call once nothing fits."""
        return self.check(handler() if self._remaining_bytes >= 0 else None)


def wrong_arity(command: str) -> CommandError:
    return CommandError(f"ERR wrong number of arguments for '{command}' command")


def simple_string(text: str) -> EncodedReply:
    return EncodedReply(b"+%b\r\n" % text.encode())


def error(text: str) -> EncodedReply:
    """Encode an error. `text` begins with the error code."""
    return EncodedReply(b"-%b\r\n" % text.translate(_LINE_ENDS).encode(errors="replace"))


def error_reply(exception: Exception) -> EncodedReply:
    """Return the reply to a command that raised an exception. Anything but a VaultError or CommandError is a bug, so
    the command's outcome is reported as unknown.
    """
    if isinstance(exception, LimitExceeded | Unsupported | TooLarge) or type(exception) is BadRequest:
        return _refusal_reply(exception)
    if isinstance(exception, CommandError):
        return error(str(exception))
    if isinstance(exception, NotANumber):
        return error(WRONG_TYPE if "collection" in exception.about else NOT_AN_INTEGER)
    if isinstance(exception, OutOfRange):
        return error(OVERFLOW)
    if isinstance(exception, VaultError):
        return error(f"{error_code(exception)} {exception}")
    return error(_INTERNAL_ERROR)


def reply_or_error(handler: Callable[..., Reply], *arguments: object) -> Reply:
    """Call `handler` and return its reply or its error reply. One failed command does not fail the rest of a
    transaction.
    """
    try:
        return handler(*arguments)
    except (CommandError, Rejected) as refusal:
        return error_reply(refusal)


def _refusal_reply(exception: Exception) -> RefusalReply:
    message = str(exception) if isinstance(exception, CommandError) else f"ERR {exception}"
    is_limit, reason = isinstance(exception, LimitExceeded | TooLarge), message.partition(" ")[2]
    if "'" in reason or '"' in reason:  # It quotes a key.
        reason = "a key, value or command is too large" if is_limit else "a key or value is not allowed"
    refusal = exception.refusal if isinstance(exception, Unsupported) else None
    return RefusalReply.of(error(message), [refusal or Refusal("", reason, is_limit)])


def status_of(reply: Reply) -> int:
    """Return the HTTP status that has the same meaning as a reply."""
    if not isinstance(reply, EncodedReply) or not reply.startswith(b"-"):
        return 200
    if reply.startswith(_INTERNAL_ERROR.encode(), 1):
        return 500
    return _STATUSES.get(reply[1:16].partition(b" ")[0], 400)


def error_code(exception: VaultError) -> str:
    """Return the Redis error code for an exception, such as TRYAGAIN."""
    return next((code for kind, code in _ERROR_CODES if isinstance(exception, kind)), "ERR")


def encode_push(parts: list[Reply], protocol: int) -> EncodedReply:
    """Encode an out-of-band message: as a push in RESP3, and as an array in RESP2."""
    begin = b">" if protocol > 2 else b"*"
    return EncodedReply(begin + encode(parts, protocol)[1:])


def null_reply(protocol: int) -> bytes:
    return b"$-1\r\n" if protocol == 2 else _NULL


_BULK_HEADERS = [b"\r\n$%d\r\n" % length for length in range(1_024)]
"""Precomputed headers of short bulk strings. Formatting them each time would double the cost of encoding."""


def get_replies(found: Sequence[Sequence[Any] | None], protocol: int) -> bytes:
    """Encode the replies to consecutive GETs, given the values that were read."""
    if len(found) == 1:  # the most common case, for which lists are slower
        (one,) = found
        if one is None:
            return null_reply(protocol)
        value = one[VALUE_FIELD]
        if len(one) == COLLECTION_FIELDS and is_collection(one):
            return error(WRONG_TYPE)
        return b"$%d\r\n%b\r\n" % (len(value), value)
    if COLLECTION_FIELDS in map(len, filter(None, found)):
        return b"".join([get_replies((one,), protocol) for one in found])
    return bulk_strings(found, protocol)


def bulk_strings(found: Sequence[Sequence[Any] | None], protocol: int) -> bytes:
    """Encode the values that were read as consecutive bulk strings, with a null for each missing key."""
    try:
        values = [one[VALUE_FIELD] for one in found]  # type: ignore[index]
        parts = 2 * values
        parts[::2] = [_BULK_HEADERS[length] for length in map(len, values)]
        parts[0] = parts[0][2:]
    except (TypeError, IndexError):  # a key is missing, a value is large, or `found` is empty
        null = null_reply(protocol)
        return b"".join(
            [null if one is None else b"$%d\r\n%b\r\n" % (len(one[VALUE_FIELD]), one[VALUE_FIELD]) for one in found]
        )
    parts[1::2] = values
    parts.append(b"\r\n")
    return b"".join(parts)


def encode(reply: Reply, protocol: int) -> bytes:
    """Encode a reply in version 2 or 3 of the protocol."""
    kind = type(reply)
    if kind is bytes:
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    if kind is EncodedReply:
        return _NULL if reply is NULL_ARRAY and protocol > 2 else reply
    if kind is int:
        return b":%d\r\n" % reply
    if reply is None:
        return null_reply(protocol)
    if kind is float:
        text = format_double(reply)
        return b"$%d\r\n%b\r\n" % (len(text), text) if protocol == 2 else b",%b\r\n" % text
    if kind is RefusalReply:
        return bytes(reply)
    if kind is Blocked:
        return encode(reply.reply, protocol)
    header, parts = split_aggregate(reply, protocol)
    return header + b"".join([encode(part, protocol) for part in parts])


def split_aggregate(reply: Reply, protocol: int) -> tuple[bytes, list[Reply]]:
    """Return the encoded header of a list or dict, and the replies that follow it."""
    kind = type(reply)
    if kind is not list:
        assert kind in (dict, SetReply, PairsReply, StreamsReply), f"cannot encode {kind} as a Redis reply"
        if kind is dict:
            reply = [part for pair in reply.items() for part in pair]
        if kind is (StreamsReply if protocol == 2 else PairsReply):
            reply = reply.nested()
        elif protocol > 2:
            return b"~%d\r\n" % len(reply) if kind is SetReply else b"%%%d\r\n" % (len(reply) // 2), reply
    return b"*%d\r\n" % len(reply), reply


def format_double(number: float) -> bytes:
    """Format a score as Redis 7.0 does."""
    return b"%.17g" % number
