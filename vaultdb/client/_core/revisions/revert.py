"""Restores the keys of a prefix to an earlier state, for the client and `vaultdb revert`. This module does no I/O."""

from __future__ import annotations

from collections.abc import Sequence, Set
from typing import Any, TypeVar

from vaultdb import limits
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.decoder import ValueDecoder
from vaultdb.client._core.requests import KeyRange, Operation, PutString, key_of
from vaultdb.client._core.revisions.history import HistoryCalls, Moment
from vaultdb.client._core.steps import Steps
from vaultdb.client.codecs import BYTES
from vaultdb.client.expressions import Key
from vaultdb.client.values import Difference, Entry, RevertPreview
from vaultdb.errors import BadRequest, Compacted, Conflict, PreconditionFailed, TooLarge

V = TypeVar("V")


def preview(calls: ClientCalls[V], prefix: str, moment: Moment) -> Steps[RevertPreview[V]]:
    """Find out what a revert would change. Raises an error with the reason if it is not possible."""
    stored = yield from _stored_preview(calls, prefix, moment)
    decoder = ValueDecoder(calls.codec)

    def decoded(entry: Any) -> Entry[V]:
        return Entry(entry.key, None if entry.value is None else decoder.decode(entry.key, entry.value), entry.revision)

    differences = [Difference(one.key, decoded(one.before), decoded(one.after), one.bound) for one in stored._stored]
    return decoder.checked(RevertPreview(differences, stored.had_ttl, stored._stored, stored._strings))


def revert(calls: ClientCalls[Any], target: str | RevertPreview[Any], moment: Moment | None) -> Steps[int | None]:
    """Restore keys to an earlier state, and return the new revision, or None if no key had to change. `target` is
    either a RevertPreview, which lists the changes to make, or a key prefix to restore to the revision or time
    `moment`.

    The stored bytes are written back, so the codec plays no part.
    """
    if isinstance(target, RevertPreview) == (moment is not None):
        raise BadRequest(
            "invalid arguments for revert; call either revert(prefix, to=revision_or_time) or revert(preview)"
        )
    if not isinstance(target, RevertPreview):
        assert moment is not None
        target = yield from _stored_preview(calls, target, moment)
    if not target._stored:
        return None
    if len(target.steps()) > 1:
        raise TooLarge(
            f"reverting {len(target._stored)} keys would exceed the size limit of a transaction; use a narrower prefix,"
            " or call revert() on each item of preview.steps()"
        )
    compare = [Key(one.key).revision == one.after.revision for one in target._stored]
    operations = [_undo_operation(one, one.key in target._strings) for one in target._stored]
    outcome = yield from _with_bytes(calls).txn(compare, operations, (), once=True)
    if not outcome:
        raise PreconditionFailed(
            "a key changed while the revert was being prepared, so nothing was reverted; try again", 0
        )
    return outcome.revision


def _stored_preview(calls: ClientCalls[Any], prefix: str, moment: Moment) -> Steps[RevertPreview[bytes]]:
    if prefix == "":
        raise BadRequest("an empty prefix would revert every key; specify a prefix")
    history = HistoryCalls(_with_bytes(calls))
    found = yield from history.diff(KeyRange(key_of(prefix)), moment, None)
    return checked_preview(found, history.bound_before, history.strings_before)


def checked_preview(
    found: Sequence[Difference[bytes]], had_ttl: Sequence[str], strings: Set[str]
) -> RevertPreview[bytes]:
    """Return the preview that undoes these differences. Raises an error with the reason if that is not possible."""
    for one in found:
        key_of(one.key)  # A key that is not UTF-8 cannot be written.
        if one.before is None:
            raise Compacted(f"cannot revert {one.key!r}, because its value at the requested revision is no longer kept")
        if (one.before.value or b"").startswith(limits.COLLECTION_MARKER):
            raise Conflict(
                f"cannot revert {one.key!r}, because it was a Redis collection, whose elements have no history; choose"
                " a longer prefix that excludes this key, or restore the cluster from a backup or an archive"
            )
        if one.bound:
            raise Conflict(
                f"cannot revert {one.key!r}, because that would remove its TTL or lease; choose a longer prefix that"
                " excludes this key"
            )
    return RevertPreview(found, had_ttl, found, strings)


def _with_bytes(calls: ClientCalls[Any]) -> ClientCalls[bytes]:
    """Return a ClientCalls that passes values as raw bytes. Its reads are linearizable, because a stale diff would
    leave keys out.
    """
    return ClientCalls(calls.executor, BYTES, timeout_s=calls.timeout_s)


def _undo_operation(one: Difference[bytes], is_string: bool) -> Operation:
    if one.before is None or one.before.value is None:
        return Key(one.key).delete()
    return PutString(one.key, one.before.value) if is_string else Key(one.key).put(one.before.value)
