"""Answers as bytes, in version 2 or 3 of the protocol, and errors in the words of Redis. Pure.

The first word of an error is for programs:

    UNKNOWN      the write may have happened, or may still happen; of no other error is that true
    CLUSTERDOWN  no leader or no quorum, or this node is stopping: another node may answer
    TRYAGAIN     too much is under way, or others changed the same keys: the same may succeed in a moment
    OOM          the disk is full
    NOAUTH       the node takes commands with a token only: AUTH <token>
    NOPERM       the token may not do this
    ERR          everything else
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from vaultdb.errors import (
    Busy,
    Forbidden,
    InsufficientStorage,
    NotANumber,
    OutOfRange,
    TooMuchAtOnce,
    Unauthorized,
    Unavailable,
    Unknown,
    VaultError,
)

Reply = Any
"""bytes, int, None, a list or dict of these, or Raw."""


class EncodedReply(bytes):
    """An answer that is encoded already."""


class CommandError(Exception):
    """A command is answered with this error and does nothing. The text begins with the word for programs."""


OK = EncodedReply(b"+OK\r\n")
QUEUED = EncodedReply(b"+QUEUED\r\n")
NULL_ARRAY = EncodedReply(b"*-1\r\n")
"""In version 2; version 3 has one null for all."""
_WRONG_PORT_MESSAGE = b"this port speaks Redis' protocol; HTTP has a port of its own, 11000 by default\n"
WRONG_PORT_RESPONSE = EncodedReply(
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%b"
    % (len(_WRONG_PORT_MESSAGE), _WRONG_PORT_MESSAGE)
)
_NULL = EncodedReply(b"_\r\n")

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
_LINE_ENDS = str.maketrans("\r\n", "  ")


def wrong_arity(command: str) -> CommandError:
    return CommandError(f"ERR wrong number of arguments for '{command}' command")


def simple_string(text: str) -> EncodedReply:
    return EncodedReply(b"+%b\r\n" % text.encode())


def error(text: str) -> EncodedReply:
    """`text` begins with the word for programs."""
    return EncodedReply(b"-%b\r\n" % text.translate(_LINE_ENDS).encode(errors="replace"))


def error_reply(exception: Exception) -> EncodedReply:
    """The answer to a command that ended with an exception. What is neither a VaultError nor a Refusal is a bug, and
    nobody knows how far the command had come.
    """
    if isinstance(exception, CommandError):
        return error(str(exception))
    if isinstance(exception, NotANumber):
        return error(NOT_AN_INTEGER)
    if isinstance(exception, OutOfRange):
        return error(OVERFLOW)
    if isinstance(exception, VaultError):
        return error(f"{error_code(exception)} {exception}")
    return error("UNKNOWN internal error; the log of this node has more about it")


def error_code(exception: VaultError) -> str:
    """The first word of its error."""
    return next((code for kind, code in _ERROR_CODES if isinstance(exception, kind)), "ERR")


def encode_push(parts: list[Reply], protocol: int) -> EncodedReply:
    """A message that nobody asked for, or may not have: version 3 has a type of its own for these."""
    begin = b">" if protocol > 2 else b"*"
    return EncodedReply(begin + encode(parts, protocol)[1:])


def null_reply(protocol: int) -> bytes:
    return b"$-1\r\n" if protocol == 2 else _NULL


_BULK_HEADERS = [b"\r\n$%d\r\n" % length for length in range(1_024)]
"""Of usual values: to make them anew would take as long as all else."""


def bulk_strings(found: Sequence[Sequence[Any] | None], null: bytes) -> bytes:
    """The values of [value, …], or `null`, one behind the other."""
    if len(found) == 1:  # most are asked for alone, and the lists below would take longer
        (one,) = found
        return null if one is None else b"$%d\r\n%b\r\n" % (len(one[0]), one[0])
    try:
        values = [one[0] for one in found]  # type: ignore[index]
        parts = 2 * values
        parts[::2] = [_BULK_HEADERS[length] for length in map(len, values)]
        parts[0] = parts[0][2:]
    except (TypeError, IndexError):  # one is missing, or large, or there are none
        return b"".join([null if one is None else b"$%d\r\n%b\r\n" % (len(one[0]), one[0]) for one in found])
    parts[1::2] = values
    parts.append(b"\r\n")
    return b"".join(parts)


def encode(reply: Reply, protocol: int) -> bytes:
    """`protocol`: 2 or 3."""
    kind = type(reply)
    if kind is bytes:
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    if kind is EncodedReply:
        return _NULL if reply is NULL_ARRAY and protocol > 2 else reply
    if kind is int:
        return b":%d\r\n" % reply
    if reply is None:
        return null_reply(protocol)
    if kind is dict:
        parts = [encode(part, protocol) for pair in reply.items() for part in pair]
        head = b"*%d\r\n" % len(parts) if protocol == 2 else b"%%%d\r\n" % len(reply)
        return head + b"".join(parts)
    assert kind is list, f"{kind} is no reply"
    return b"*%d\r\n%b" % (len(reply), b"".join([encode(part, protocol) for part in reply]))
