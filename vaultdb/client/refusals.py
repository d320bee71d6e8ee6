"""Turns the refusals of nodes into errors, for every transport. Each has the node's code, even if this release has no
class for it. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from vaultdb.client.in_memory import UNDECIDED
from vaultdb.errors import Compacted, PreconditionFailed, Rejected, Undecided, Unknown, VaultError


def _leaves(tree: type[VaultError]) -> Iterator[type[VaultError]]:
    for branch in tree.__subclasses__():
        yield branch
        yield from _leaves(branch)


_BY_CODE = {kind.code: kind for kind in _leaves(Rejected) if "code" in vars(kind)}
_ABOUT = ("operation", "key", "field", "lease", "value", "by", "min", "max", "oldest_revision", "oldest_time")


def refusal(sentence: str, document: Mapping[str, Any], retry_after_s: int | None) -> VaultError:
    """`document` has the node's details for programs. `retry_after_s` is None if the answer is final. Raises KeyError
    if no node has written the document.
    """
    code = str(document.get("code"))
    if document["outcome"] != "rejected":
        error: VaultError = Unknown(sentence)
        if code == UNDECIDED:
            error = Undecided(sentence)
            error.retry_after_s = None
    else:
        kind = _BY_CODE.get(code, Rejected)
        error = kind.__new__(kind)  # some classes create their own message
        error.args = (sentence,)
        error.code = code
        error.retry_after_s = retry_after_s
    if isinstance(error, PreconditionFailed):
        error.key_revision = document.get("revision", 0)
    error.is_answer = True
    error.about = {name: document[name] for name in _ABOUT if name in document}
    return error


def unbatch(error: VaultError) -> None:
    """Make the error of an operation that was sent as a batch of one its own: the caller knows of no batch."""
    if "operation" in error.about:
        error.args = (str(error).removeprefix(f"{error.about['operation']}: "),)
        error.about = {name: told for name, told in error.about.items() if name != "operation"}


def compacted(oldest_revision: int, reason: str) -> Compacted:
    """The end of a watch whose next changes are no longer kept."""
    error = Compacted(f"revisions from {oldest_revision} on are kept: {reason}")
    return error.naming(oldest_revision=oldest_revision)
