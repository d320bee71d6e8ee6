"""Replicates a large transaction in pieces (kv/execution/pieces.py). One is sent at a time, so other writes pass
between them.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterator, Sequence

from vaultdb import limits
from vaultdb.api.model.idempotency import IdempotencyKeys
from vaultdb.api.model.results import OnOutcomes, Recheck, WriteOutcome
from vaultdb.errors import Unavailable, Unknown, VaultError
from vaultdb.kv import commands
from vaultdb.kv.waiting.turns import hash_keys
from vaultdb.wire.codec import array_header, packer

PIECE_BYTES = 512 * limits.KIB

Propose = Callable[[Sequence[commands.Command], OnOutcomes, IdempotencyKeys], None]


class PieceSender:
    """Proposes the commands of one `propose` call, the first of which is large. The others follow its ASSEMBLE."""

    def __init__(
        self,
        propose: Propose,
        proposed: Sequence[commands.Command],
        callback: OnOutcomes,
        idempotency_keys: IdempotencyKeys,
        recheck: Recheck | None,
    ) -> None:
        transaction, *self._others = proposed
        assert isinstance(transaction, commands.LargeTxn), "internal error: only a large transaction has pieces"
        self._propose, self._callback = propose, callback
        self._recheck: Recheck = recheck or (lambda proceed: proceed())
        self._idempotency_keys = [*(idempotency_keys or [None] * len(proposed))]
        self._pieces = split(transaction)
        self._name, self._count = os.urandom(commands.UPLOAD_NAME_BYTES), 0
        key = self._idempotency_keys[0]
        self._fingerprint = hashlib.blake2b() if key is not None and not key.request else None

    def send_next(self) -> None:
        """Propose the next piece or, after the last, ASSEMBLE."""
        if (piece := next(self._pieces, None)) is not None:
            if self._fingerprint is not None:
                self._fingerprint.update(piece)
            self._send(commands.Piece(commands.PIECE, self._name, self._count, piece), may_resend=True)
            self._count += 1
            return
        keys = self._idempotency_keys
        if self._fingerprint is not None and keys[0] is not None:  # ASSEMBLE itself differs in each attempt.
            keys[0] = keys[0]._replace(request=self._fingerprint.digest())
        self._propose(
            [commands.Assemble(commands.ASSEMBLE, self._name, self._count), *self._others], self._callback, keys
        )

    def _send(self, piece: commands.Piece, *, may_resend: bool) -> None:
        def on_outcome(outcomes: list[WriteOutcome]) -> None:
            (outcome,) = outcomes
            if isinstance(outcome, Unknown):
                if may_resend:
                    self._recheck(lambda: self._send(piece, may_resend=False))
                    return
                outcome = Unavailable("a large change was interrupted, so nothing was changed; send it again")
            if isinstance(outcome, VaultError):
                self._callback([outcome] * (1 + len(self._others)))
            else:
                self._recheck(self.send_next)

        self._propose([piece], on_outcome, None)


def split(transaction: commands.Txn) -> Iterator[bytes]:
    """Yield the pieces of a transaction. It is packed gradually, which neither stalls the process nor copies it all."""
    _, compares, then, otherwise = transaction
    keys = [compare[0] for compare in compares] + [op[commands.OP_KEY_FIELD] for op in (*then, *otherwise)]
    yield hash_keys(dict.fromkeys(keys))
    packed = packer()
    buffer = bytearray(array_header(len(transaction)) + packed(commands.TXN))
    for items in (compares, then, otherwise):
        buffer += array_header(len(items))
        for item in items:
            buffer += packed(item)
            while len(buffer) > PIECE_BYTES:
                yield bytes(buffer[:PIECE_BYTES])
                del buffer[:PIECE_BYTES]
    yield bytes(buffer)
