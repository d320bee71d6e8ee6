"""Converts the headers If-Match and If-None-Match to the comparisons of a conditional write.

Only GET, PUT and DELETE of a single key accept these headers; other routes reject them with 501. An If-Match header
that has only weak or non-numeric tags is rejected with 400. In a session, If-Match takes only one tag.
"""

from __future__ import annotations

import re

from vaultdb.errors import BadRequest
from vaultdb.kv import commands

Condition = tuple[int, int, int]
"""The fields of a `commands.Compare` that follow its key."""

TAGS_MAX = 16
CODING_SUFFIX = re.compile(rb':(?:gzip|deflate|br|zstd)(?=")')
"""Matches what Flask-Compress appends to an ETag."""
_TAG = re.compile(rb'(W/)?"([!#-~\x80-\xff]*)"')
_REVISION = re.compile(rb"[1-9][0-9]{0,18}")


def alternatives(if_match: bytes | None, if_none_match: bytes | None) -> list[list[Condition]]:
    """Return a list of conditions for each revision in If-Match, or a single list if it names none. A write is allowed
    if all conditions in one of the lists hold. Raises BadRequest, naming the header.
    """
    common: list[Condition] = []
    if if_none_match is not None and if_none_match.strip() == b"*":
        common = [(commands.EXISTS, commands.EQUAL, False)]
    elif if_none_match is not None:
        common = [(commands.REVISION, commands.NOT_EQUAL, tag) for tag in _revisions("If-None-Match", if_none_match)]
    if if_match is None:
        return [common]
    matches = [(commands.REVISION, commands.EQUAL, revision) for revision in if_match_revisions(if_match)]
    return [[match, *common] for match in matches or [(commands.EXISTS, commands.EQUAL, True)]]


def if_match_revisions(if_match: bytes) -> tuple[int, ...]:
    """The revisions that If-Match names, one of which the key must have. It compares strongly (RFC 9110, 13.1.1), so
    weak tags match nothing. Empty for `*`. Raises BadRequest.
    """
    return () if if_match.strip() == b"*" else _revisions("If-Match", if_match, may_be_weak=False)


def _revisions(name: str, value: bytes, *, may_be_weak: bool = True) -> tuple[int, ...]:
    """Return the distinct revisions in a list of entity tags. Other tags, such as another server's, match no key. A
    list with only such tags is refused, because its condition could never hold.
    """
    tags = _TAG.findall(CODING_SUFFIX.sub(b"", value))
    usable = [int(tag) for weak, tag in tags if _REVISION.fullmatch(tag) and (may_be_weak or not weak)]
    revisions = tuple(dict.fromkeys(revision for revision in usable if revision < 2**63))
    if not revisions or len(tags) > TAGS_MAX or _TAG.sub(b"", value).strip(b" \t,"):
        hint = " (weak tags with W/ are not allowed)" if b"W/" in value and not may_be_weak else ""
        what = f'* or up to {TAGS_MAX} revisions, each in double quotes, such as "7"'
        raise BadRequest(f"the {name} header is invalid; it must be {what}{hint}")
    return revisions
