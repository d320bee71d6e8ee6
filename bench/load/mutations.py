"""Mutates valid messages, for the fuzzers and the garbage campaign."""

from __future__ import annotations

import contextlib
import json
import random
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from vaultdb.errors import BadRequest
from vaultdb.wire.codec import pack, unpack

SPECIAL_BYTES = (
    b"",
    b"\0",
    b"\xff",
    b"\r\n",
    b"\n",
    b" ",
    b"0",
    b"-1",
    b"99999999999999999999",
    b"\x00\x00\x00\x01",
    b"%00",
    b'"',
)
"""Byte strings that have a special meaning in most formats."""


class Edit(NamedTuple):
    """A replacement of some bytes in a message."""

    at: int
    """The position of the edit. It wraps around at the end of the message."""
    delete: int
    """The number of bytes to remove there."""
    insert: bytes
    """The bytes to insert in their place."""


def apply_edits(message: bytes, edits: Iterable[Edit]) -> bytes:
    for at, cut, put in edits:
        position = at % (len(message) + 1)
        message = message[:position] + put + message[position + cut :]
    return message


def mutate(rng: random.Random, messages: Sequence[bytes], words: Sequence[bytes] = SPECIAL_BYTES) -> bytes:
    """Return one of `messages` with one to four edits. Sometimes a piece of it is repeated, or another message is
    inserted.
    """
    message = rng.choice(messages)
    edits = []
    for _ in range(rng.randrange(1, 5)):
        begin = rng.randrange(len(message) + 1)
        piece = message[begin : begin + rng.randrange(64)]
        put = rng.choice((rng.choice(words), rng.choice(words), rng.randbytes(rng.randrange(1, 9)), piece))
        edits.append(Edit(rng.randrange(len(message) + 1), rng.choice((0, 1, 1, 4, 40)), put))
    if rng.random() < 0.05:
        edits.append(Edit(rng.randrange(len(message) + 1), 0, rng.choice(messages)))
    return apply_edits(message, edits)


_REPLACEMENTS: tuple[Any, ...] = (None, True, -1, 2**63, 1.5, "", "a", [], {}, b"", b"a")


def structural_mutations(message: bytes) -> Iterator[bytes]:
    """Yield every variant of a JSON or msgpack message in which one element is replaced or removed.

    Yields nothing for messages in other formats.
    """
    read: Callable[[bytes], Any]
    write: Callable[[Any], bytes]
    for read, write in ((json.loads, _json), (unpack, pack)):
        with contextlib.suppress(ValueError, BadRequest):
            for value in _mutate_value(read(message)):
                with contextlib.suppress(TypeError):  # JSON has no bytes
                    yield write(value)
            return


def _json(value: Any) -> bytes:
    return json.dumps(value).encode()


def _mutate_value(value: Any) -> Iterator[Any]:
    yield from _REPLACEMENTS
    if isinstance(value, list):
        for position, inner in enumerate(value):
            yield [*value[:position], *value[position + 1 :]]
            yield from ([*value[:position], other, *value[position + 1 :]] for other in _mutate_value(inner))
    elif isinstance(value, dict):
        for name, inner in value.items():
            yield {other: item for other, item in value.items() if other != name}
            yield from (value | {name: other} for other in _mutate_value(inner))
