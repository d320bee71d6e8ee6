"""Converts the headers If-Match and If-None-Match to the comparisons of a conditional write.

Only GET, PUT and DELETE of a single key accept these headers; other routes reject them with 501. An If-Match header
that has only weak or non-numeric tags is rejected with 400. In a session, If-Match takes only one tag.
"""

from __future__ import annotations

import re

from vaultdb.errors import BadRequest, shown
from vaultdb.kv import commands

IF_MATCH = b"if-match"
IF_NONE_MATCH = b"if-none-match"
HEADERS: frozenset[bytes] = frozenset((IF_MATCH, IF_NONE_MATCH))
TAGS_MAX = 16


_TAG = re.compile(rb'(W/)?"([!#-~\x80-\xff]*)"')
_REVISION = re.compile(rb"[1-9][0-9]{0,18}")


def comparisons(key: bytes, if_match: bytes | None, if_none_match: bytes | None) -> tuple[commands.Compare, ...]:
    """Return the comparisons of `key` that the two headers require. If-Match must not name several revisions. Raises
    BadRequest, naming the header.
    """
    compares: list[commands.Compare] = []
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
