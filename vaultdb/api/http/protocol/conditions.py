"""Converts the headers If-Match and If-None-Match to the comparisons of a conditional write."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from vaultdb.api.model.results import WriteResult
from vaultdb.errors import BadRequest, PreconditionFailed, shown
from vaultdb.kv import commands
from vaultdb.kv.commands import Command

IF_MATCH = b"if-match"
IF_NONE_MATCH = b"if-none-match"
HEADERS: frozenset[bytes] = frozenset((IF_MATCH, IF_NONE_MATCH))
TAGS_MAX = 16

Comparison = Any
"""One comparison of a transaction, as made by kv.commands."""

_TAG = re.compile(rb'(W/)?"([!#-~\x80-\xff]*)"')
_REVISION = re.compile(rb"[1-9][0-9]{0,18}")


def comparisons(key: bytes, if_match: bytes | None, if_none_match: bytes | None) -> tuple[Comparison, ...]:
    """Return the comparisons of `key` that the two headers require. If-Match must not name several revisions. Raises
    BadRequest, naming the header.
    """
    compares: list[Comparison] = []
    if if_match is not None:
        if if_match.strip() == b"*":
            compares.append(commands.compare_exists(key, True))
        else:
            compares.append(commands.compare_revision(key, if_match_revisions(if_match)[0]))
    if if_none_match is not None:
        if if_none_match.strip() == b"*":
            compares.append(commands.compare_exists(key, False))
        else:
            revisions = _revisions("If-None-Match", if_none_match)
            compares += (commands.compare_revision(key, revision, commands.NOT_EQUAL) for revision in revisions)
    return tuple(compares)


def if_match_revisions(if_match: bytes) -> tuple[int, ...]:
    """The revisions that If-Match names, one of which the key must have. It compares strongly (RFC 9110, 13.1.1), so
    weak tags match nothing. Empty for `*`. Raises BadRequest.
    """
    return () if if_match.strip() == b"*" else _revisions("If-Match", if_match, may_be_weak=False)


def conditional(compares: Sequence[Comparison], operation: Any, key: bytes) -> Command:
    """Return a transaction that executes the operation if all of `compares` hold, and otherwise returns the revision of
    `key`.
    """
    return commands.txn(compares, [operation], [commands.op_get_revision(key)])


def conditional_result(result: WriteResult, key: bytes) -> WriteResult:
    """Convert the result of a `conditional` command to that of its operation alone. `keys` is only exact for a
    deletion.

    Raises PreconditionFailed, with the key's current revision, if the condition did not hold.
    """
    succeeded, answers = result.body
    if succeeded:
        answer = answers[0]
        return result._replace(keys=answer if type(answer) is int else 1, body=answer)
    error = precondition_failed(key, answers[0])
    error.revision = result.revision
    error.replayed = result.replayed
    raise error


def precondition_failed(key: bytes, revision: int) -> PreconditionFailed:
    """Return the error for a failed condition. `revision` is the key's actual revision, or 0 if it does not exist."""
    state = f"has revision {revision}" if revision else "does not exist"
    return PreconditionFailed(f"the condition does not hold: the key {shown(key.decode())} {state}", revision)


def _revisions(name: str, value: bytes, *, may_be_weak: bool = True) -> tuple[int, ...]:
    """Return the distinct revisions in a list of entity tags. Other tags, such as another server's, match no key. A
    list with only such tags is refused, because its condition could never hold.
    """
    tags = _TAG.findall(value)
    usable = [int(tag) for weak, tag in tags if _REVISION.fullmatch(tag) and (may_be_weak or not weak)]
    revisions = tuple(dict.fromkeys(revision for revision in usable if revision < 2**63))
    if not revisions or len(tags) > TAGS_MAX or _TAG.sub(b"", value).strip(b" \t,"):
        kind = "" if may_be_weak else ", which is not weak"
        what = f'* or up to {TAGS_MAX} entity tags of answers (a revision in quotes, such as "7"{kind})'
        raise BadRequest(f"{name} is {shown(value.decode('latin-1'))}; it must be {what}")
    return revisions
