"""msgpack, configured once: bytes stay bytes and text stays text.

Nothing unpacks larger than its message: msgpack derives its bounds from the length of the input.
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
    """A function like `pack` that takes half its time, for one caller in one thread. It keeps as much memory as the
    largest value took.
    """
    pack_next: Callable[[Any], bytes] = msgpack.Packer(use_bin_type=True).pack
    return pack_next


def array_of(packed: Sequence[bytes]) -> bytes:
    """An array of values that have been packed."""
    header: bytes = msgpack.Packer().pack_array_header(len(packed))
    return header + b"".join(packed)


def array_length(packed: bytes) -> int:
    """How many elements a packed array has, by its first bytes alone; 0 for anything else."""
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
        raise BadRequest(f"not a msgpack message: {error}") from error
