"""Builds the comparison through which a client's transaction holds the keys that it compares (gateway/gate.py)."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import cast

from vaultdb import limits
from vaultdb.errors import BadRequest
from vaultdb.kv import commands, effects
from vaultdb.kv.waiting.turns import CLIENT_INSTANCE, hash_held_keys

_HASH_BYTES = 8


class HoldingTxn(commands.Txn):
    """A client's transaction whose first comparison is HOLD. If it fails, its hold begins, and otherwise it ends."""

    @property
    def hold_id(self) -> tuple[int, int]:
        return CLIENT_INSTANCE, cast(commands.HoldOperand, self.compares[0].operand).number

    def without_hold(self) -> commands.Txn:
        return commands.unchecked_txn(self.compares[1:], self.then, self.otherwise)

    def restricted(self, secret: bytes, may_write: Callable[[bytes], bool]) -> HoldingTxn:
        """Return the transaction with the rights of a token, and with a hold that no other token can use or end."""
        private = blake2b(b"%d" % self.hold_id[1], digest_size=_HASH_BYTES, key=secret).digest()
        return with_hold(self.without_hold(), int.from_bytes(private) >> 1, may_write)


def with_hold(txn: commands.Txn, number: int, may_write: Callable[[bytes], bool] = lambda _: True) -> HoldingTxn:
    """Add the hold with this number to a transaction. Raises BadRequest."""
    if number < 0:
        raise BadRequest(f'the field "hold" is {number}; it must not be negative')
    if not txn.compares:
        raise BadRequest('"hold" applies to the keys that a transaction compares; add at least one comparison')
    keys: set[bytes] = set()
    bounds: list[bytes] = []
    for action, names in effects.possible((commands.TXN, txn.compares, (), ())):
        (bounds.extend if action.target == effects.RANGE else keys.update)(names)
    only_read = keys.difference(effects.changed_keys(txn))
    hashes = hash_held_keys(filter(may_write, keys)), hash_held_keys(only_read)
    operand = commands.HoldOperand(CLIENT_INSTANCE, number, limits.READ_HOLD_MS, *hashes, bounds)
    hold = commands.Compare(txn.compares[0].key, commands.HOLD, commands.EQUAL, operand)
    return HoldingTxn(commands.TXN, [hold, *txn.compares], txn.then, txn.otherwise)
