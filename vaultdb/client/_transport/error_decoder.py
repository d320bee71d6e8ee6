"""Turns the refusals of nodes into errors, for every transport. Each has the node's code, even if this release has no
class for it. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from vaultdb.client._transport.in_memory import UNDECIDED
from vaultdb.errors import Compacted, PreconditionFailed, Rejected, Undecided, Unknown, VaultError


def _subclasses(tree: type[VaultError]) -> Iterator[type[VaultError]]:
    for branch in tree.__subclasses__():
        yield branch
        yield from _subclasses(branch)


_BY_CODE = {kind.code: kind for kind in _subclasses(Rejected) if "code" in vars(kind)}
_DETAIL_FIELDS = ("operation", "key", "field", "lease", "value", "by", "min", "max", "oldest_revision", "oldest_time")


def decode_error(message: str, document: Mapping[str, Any], retry_after_s: int | None) -> VaultError:
    """`document` has the node's details for programs. `retry_after_s` is None if the answer is final. Raises KeyError
    if no node has written the document.
    """
    code = str(document.get("code"))
    if document["outcome"] != "rejected":
        error: VaultError = Unknown(message)
        if code == UNDECIDED:
            error = Undecided(message)
            error.retry_after_s = None
    else:
        kind = _BY_CODE.get(code, Rejected)
        error = kind.__new__(kind)  # some classes create their own message
        error.args = (message,)
        error.code = code
        error.retry_after_s = retry_after_s
    if isinstance(error, PreconditionFailed):
        error.key_revision = document.get("revision", 0)
    error.is_answer = True
    error.about = {name: document[name] for name in _DETAIL_FIELDS if name in document}
    return error


def strip_batch_position(error: VaultError) -> None:
    """Make the error of an operation that was sent as a batch of one its own: the caller knows of no batch."""
    if "operation" in error.about:
        error.args = (str(error).removeprefix(f"{error.about['operation']}: "),)
        error.about = {name: detail for name, detail in error.about.items() if name != "operation"}


def compacted_error(oldest_revision: int, reason: str) -> Compacted:
    """The end of a watch whose next changes are no longer kept."""
    error = Compacted(f"revisions from {oldest_revision} on are kept: {reason}")
    return error.naming(oldest_revision=oldest_revision)
