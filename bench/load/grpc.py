"""Encodes unary gRPC calls as HTTP/2 frames, and their messages as Protocol Buffers, for player.c to send."""

from __future__ import annotations

import struct
from functools import cache

_DATA, _HEADERS = 0, 1
_END_STREAM, _END_HEADERS = 1, 4
_FRAME_BYTES_MAX = 16_384
"""The largest frame that every HTTP/2 server accepts."""


def field(number: int, value: bytes | int) -> bytes:
    """Encode one field of a message. A string or a nested message is given as bytes."""
    if isinstance(value, int):
        return _varint(number << 3) + _varint(value)
    return _varint(number << 3 | 2) + _varint(len(value)) + value


def call(method: str, message: bytes) -> bytes:
    """Encode a call of `method`, such as "/etcdserverpb.KV/Put". The sender must fill in the stream id of each frame.

    Raises ValueError if the message does not fit in one frame.
    """
    return _headers(method) + _frame(_DATA, _END_STREAM, body(message))


def body(message: bytes) -> bytes:
    """Return the HTTP body of a call."""
    return struct.pack(">?I", False, len(message)) + message


@cache
def _headers(method: str) -> bytes:
    """Return the HEADERS frame. Its fields are literals that the server adds to its table (RFC 7541, section 6.2.1).

    player.c refers to them by index in later calls, and relies on their number.
    """
    fields = {
        ":method": "POST",
        ":scheme": "http",
        ":path": method,
        ":authority": "localhost",
        "content-type": "application/grpc",
        "te": "trailers",
    }
    block = (b"\x40%c%b%c%b" % (len(name), name.encode(), len(text), text.encode()) for name, text in fields.items())
    return _frame(_HEADERS, _END_HEADERS, b"".join(block))


def _frame(kind: int, flags: int, payload: bytes) -> bytes:
    if len(payload) > _FRAME_BYTES_MAX:
        raise ValueError(f"{len(payload):,} bytes do not fit in a frame of {_FRAME_BYTES_MAX:,}")
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, 0) + payload


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)
