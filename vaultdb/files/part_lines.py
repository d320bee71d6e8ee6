"""Checks the lines of an export that hold the parts of keys (kv/encoding/parts.py)."""

from __future__ import annotations

import json
from collections.abc import Iterator

from vaultdb.errors import shown
from vaultdb.files.records import ImportRecord, PartRecord, RecordError
from vaultdb.kv.encoding import parts


class PartSequence:
    """Ensures that the parts of each key are consecutive and complete, and splits those that are too long."""

    def __init__(self) -> None:
        self._open: tuple[ImportRecord, str, int] | None = None
        """The latest line, the type and the next part of a key whose last part is still to come."""
        self._count = 0
        """The number of records of the latest key."""

    def add(self, line: ImportRecord, fields: dict[str, str]) -> Iterator[PartRecord | RecordError]:
        """`line` has the location and the key, and `fields` the JSON text of each field. Raises ValueError."""
        members = ",".join(f"{json.dumps(name)}:{text}" for name, text in fields.items() if name != "key")
        packed = f"{{{members}}}".encode()
        if len(packed) > parts.PACKED_BYTES_MAX:
            raise ValueError(f"the part has {len(packed):,} bytes; the maximum is {parts.PACKED_BYTES_MAX:,}")
        part = parts.parse(packed)
        if not part.number:
            yield from self.end()
            self._count = 0
        elif self._open is None or (self._open[0].key, *self._open[1:]) != (line.key, part.kind, part.number):
            raise ValueError(f"part {part.number} of {shown(line.key)} does not follow part {part.number - 1}")
        self._open = (line, part.kind, part.number + 1) if part.more else None
        for piece in _pieces(part, self._count):
            record = PartRecord(line.location, line.key, packed if piece is part else piece.packed())
            record.more = piece.more
            self._count += 1
            yield record

    def end(self) -> Iterator[RecordError]:
        if self._open is not None:
            line, _, number = self._open
            yield RecordError(line.location, f"the key {shown(line.key)} is incomplete: part {number} is missing")


def _pieces(part: parts.Part, first: int) -> Iterator[parts.Part]:
    """Yield the part, or several with the same rows if it is longer than those of an export, numbered from `first`."""
    rows = ((name, row) for name in parts.SHAPES[part.kind] for row in part.sections.get(name, ()))
    for piece in parts.split(part.kind, rows):
        if piece.more:
            yield piece._replace(number=first + piece.number)
        elif not piece.number and part.number == first:
            yield part
        else:
            yield part._replace(number=first + piece.number, sections=piece.sections)
