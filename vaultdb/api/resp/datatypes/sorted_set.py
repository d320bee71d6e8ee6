"""A sorted set, as two trees. `members` maps each member to its encoded score, and the keys of `order` are the encoded
score followed by the member. An encoded score has 8 bytes, which sort like the number.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from itertools import chain

from vaultdb.api.resp.datatypes.access import (
    check_inputs,
    check_work,
    delete_keys,
    in_order,
    keys_to_change,
    open_collection,
    paced,
    put_items,
    store_result,
)
from vaultdb.api.resp.replies import PairsReply, Reply
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.btree.collection import Collection

_DOUBLE = struct.Struct(">d")
_SCORE_BYTES = _DOUBLE.size
_SIGN, _ALL_BITS = 1 << 63, (1 << 64) - 1

Scored = tuple[bytes, float]


def encode_score(score: float) -> bytes:
    bits = int.from_bytes(_DOUBLE.pack(score + 0.0))  # the addition turns -0 into 0
    return (bits ^ (_ALL_BITS if bits & _SIGN else _SIGN)).to_bytes(_SCORE_BYTES)


def decode_score(data: bytes) -> float:
    bits = int.from_bytes(data[:_SCORE_BYTES])
    score: float = _DOUBLE.unpack((bits ^ (_SIGN if bits & _SIGN else _ALL_BITS)).to_bytes(_SCORE_BYTES))[0]
    return score


class SortedSet:
    def __init__(self, collection: Collection) -> None:
        self.collection = collection
        self.members, self.order = collection.trees

    def __len__(self) -> int:
        return self.members.root.count

    def score(self, member: bytes) -> float | None:
        encoded = self.members.get(member)
        return None if encoded is None else decode_score(encoded)

    def rank(self, member: bytes) -> int | None:
        encoded = self.members.get(member)
        return None if encoded is None else self.order.rank(encoded + member)

    def count_below(self, score: float, or_equal: bool) -> int:
        return self.order.rank((int.from_bytes(encode_score(score)) + or_equal).to_bytes(_SCORE_BYTES))

    def read(self, start: int, stop: int, reverse: bool = False) -> Iterator[Scored]:
        return ((key[_SCORE_BYTES:], decode_score(key)) for key, _ in self.order.items(start, stop, reverse))

    def update(self, scores: dict[bytes, float]) -> None:
        if len(scores) == 1:
            ((member, score),) = scores.items()
            if (old := self.members.put(member, new := encode_score(score))) is not None:
                self.order.delete(old + member)
            self.order.put(new + member)
            return
        source = self.order.source
        encoded = {member: encode_score(score) for member, score in paced(source, scores.items())}
        replaced = put_items(self.members, encoded)
        delete_keys(self.order, [old + member for member, old in paced(source, replaced.items())])
        put_items(self.order, {score + member: b"" for member, score in paced(source, encoded.items())})

    def delete(self, members: list[bytes]) -> int:
        """Remove members, and return how many of them existed."""
        removed = [old + one for one in keys_to_change(self.members, members) if (old := self.members.delete(one))]
        return delete_keys(self.order, removed)

    def remove(self, start: int, stop: int) -> None:
        """Remove a range of ranks. Its members are scattered over their tree, so the cost depends on the smaller of the
        removed and the remaining part. Raises CommandError if that is too large.
        """
        if stop - start == 1:
            self.members.delete(self.order.pop(start)[0][_SCORE_BYTES:])
        elif 2 * (stop - start) <= len(self):
            check_work(stop - start, self.order.size_between(start, stop))
            members = (key[_SCORE_BYTES:] for key, _ in self.order.items(start, stop))
            delete_keys(self.members, list(in_order(self.order.source, members)))
            self.order.remove(start, stop)
        else:
            self.order.remove(start, stop)
            check_inputs([self.order])
            self._rebuild_members()

    def fill(self, items: Iterable[Scored]) -> None:
        """Give an empty sorted set its members, in any order."""
        keys = in_order(self.order.source, (encode_score(score) + member for member, score in items))
        self.order.extend((key, b"") for key in keys)
        self._rebuild_members()

    def _rebuild_members(self) -> None:
        self.members.remove(0, len(self.members))
        items = ((key[_SCORE_BYTES:], key[:_SCORE_BYTES]) for key, _ in self.order.items())
        self.members.extend(in_order(self.order.source, items))


def open_sorted_set(buffer: TxnBuffer, key: bytes) -> SortedSet:
    return SortedSet(open_collection(buffer, key, "zset"))


def store_sorted_set(buffer: TxnBuffer, key: bytes, items: Iterable[Scored]) -> int:
    """Replace a key with a new sorted set, and return its length."""
    result = SortedSet(buffer.new_collection("zset"))
    result.fill(items)
    return store_result(buffer, key, result.collection)


def scored_reply(items: Iterable[Scored], with_scores: bool) -> Reply:
    return PairsReply(chain.from_iterable(items)) if with_scores else [member for member, _ in items]
