"""msgpack, configured in one place so that bytes and text keep their types.

Unpacking cannot allocate much more than the message's size, because msgpack derives its limits from the input length.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import msgpack

from vaultdb.errors import BadRequest


def pack(value: Any) -> bytes:
    """Encode lists, tuples, dicts, str, bytes, int, float, bool and None. Safe in any thread."""
    packed: bytes = msgpack.packb(value, use_bin_type=True)
    return packed


def packer() -> Callable[[Any], bytes]:
    """Return a function like `pack` that is twice as fast, but not thread-safe.

    It holds on to as much memory as the largest value needed.
    """
    pack_next: Callable[[Any], bytes] = msgpack.Packer(use_bin_type=True).pack
    return pack_next


def array_of(packed: Sequence[bytes]) -> bytes:
    """Return a packed array of values that are already packed."""
    count = len(packed)
    return (bytes((0x90 | count,)) if count < 16 else array_header(count)) + b"".join(packed)


def array_header(count: int) -> bytes:
    """Return the bytes that precede the packed values of an array."""
    header: bytes = msgpack.Packer().pack_array_header(count)
    return header


def array_length(packed: bytes) -> int:
    """Return the length of a packed array from its header, or 0 if it is not an array."""
    first = packed[0] if packed else 0
    if 0x90 <= first <= 0x9F:
        return first & 0x0F
    if first in (0xDC, 0xDD):
        return int.from_bytes(packed[1 : 3 if first == 0xDC else 5], "big")
    return 0


def unpack(data: bytes | memoryview) -> Any:
    """Decode one value; arrays become lists, map keys are str or bytes.

    Raises BadRequest on anything that is not exactly one such value.
    """
    try:
        return msgpack.unpackb(data, raw=False, strict_map_key=True)
    except (ValueError, msgpack.exceptions.UnpackException) as error:
        raise BadRequest(f"the data is not valid MessagePack ({error})") from error
