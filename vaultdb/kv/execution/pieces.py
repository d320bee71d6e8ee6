"""Stores the pieces of large transactions, which are replicated in several commands (api/gateway/pieces.py).

The pieces of one transaction are an *upload*. Piece 0 holds the hashes of its keys, by which a purge finds it. The
others, concatenated, are the packed TXN. Pieces change no key. ASSEMBLE removes them, and executes the transaction. An
upload that is abandoned, for example in a crash or a restore, is removed at its deadline.

Nothing else is applied while an ASSEMBLE is executed, so two must not follow each other directly. An ASSEMBLE is
therefore refused if another has been executed since the previous command of its upload. Its node sends it again when it
has applied the refusal, by which time it has also applied the writes that were waiting.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from vaultdb.kv.encoding import rows
from vaultdb.kv.failures import RESERVATION_ENDED, TOO_MUCH_AT_ONCE, CommandFailed
from vaultdb.kv.state.deadlines import DeadlineIndex
from vaultdb.kv.state.overlay import READ_KEYS, ReplicatedState
from vaultdb.kv.waiting.turns import hash_keys

UPLOAD_MS: Final = 60_000
"""The time that may pass between two commands of an upload. It is part of the command format."""
_UPLOADS_AT_ONCE: Final = 1_000


class _Upload(NamedTuple):
    deadline_ms: int
    pieces: int
    assemblies: int
    """The number of transactions that had been assembled at the upload's latest command."""


class PieceTable:
    """Manages the uploads. A method that raises CommandFailed has changed no key."""

    def __init__(self, state: ReplicatedState, deadlines: DeadlineIndex) -> None:
        self._state = state
        self._deadlines = deadlines

    def add(self, name: bytes, number: int, piece: bytes) -> None:
        """Store the next piece of an upload. A piece that is stored already is ignored, so it can be sent again."""
        upload = self._get(name)
        if number > upload.pieces:
            raise CommandFailed(RESERVATION_ENDED)
        if number == upload.pieces:
            self._state.set_row(rows.piece(name, number), piece)
            self._renew(name, upload, number + 1)

    def take(self, name: bytes, count: int) -> bytes:
        """End an upload that has `count` pieces, and return the packed transaction."""
        upload = self._get(name)
        if upload.pieces != count:
            raise CommandFailed(RESERVATION_ENDED)
        if upload.assemblies != self._state.count(rows.ASSEMBLIES):
            self._renew(name, upload, count)
            raise CommandFailed(TOO_MUCH_AT_ONCE)
        pieces = self._state.rows([rows.piece(name, number) for number in range(1, count)])
        self.discard(name)
        self._state.add_to_count(rows.ASSEMBLIES, 1)
        return b"".join([piece or b"" for piece in pieces])

    def discard(self, name: bytes) -> None:
        """Remove an upload, if it exists."""
        upload = self._get(name)
        if upload.pieces:
            self._state.remove_rows([rows.upload(name), *[rows.piece(name, number) for number in range(upload.pieces)]])
            self._deadlines.remove(rows.UPLOADS, upload.deadline_ms, name)

    def discard_with(self, key: bytes) -> None:
        """Remove the uploads that may contain a value of `key`."""
        key_hash = hash_keys([key])
        for _, _, name, _ in self._deadlines.oldest(rows.UPLOADS, _UPLOADS_AT_ONCE):
            if key_hash in (self._state.row(rows.piece(name, 0)) or b""):
                self.discard(name)

    def expire(self) -> None:
        for _, _, name, _ in self._deadlines.due(READ_KEYS, (rows.UPLOADS,)):
            self.discard(name)

    def _get(self, name: bytes) -> _Upload:
        row = self._state.row(rows.upload(name))
        return _Upload(0, 0, 0) if row is None else _Upload(*rows.parse_numbers(row, 3))

    def _renew(self, name: bytes, upload: _Upload, pieces: int) -> None:
        if upload.pieces:
            self._deadlines.remove(rows.UPLOADS, upload.deadline_ms, name)
        renewed = _Upload(self._state.clock_ms + UPLOAD_MS, pieces, self._state.count(rows.ASSEMBLIES))
        self._state.set_row(rows.upload(name), b"".join([rows.number(field) for field in renewed]))
        self._deadlines.add(rows.UPLOADS, renewed.deadline_ms, name)
