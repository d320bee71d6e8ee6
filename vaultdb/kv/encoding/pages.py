"""The stored form of a collection: a list, set, sorted set, stream or large hash of the Redis port.

    summary   the key's value: JSON with MARKER, the type, length, size and a tag. Scans and events have only this
    root      stored beside the value (store.py): the collection's random id, followed by its top page
    page      the number of pages that it refers to (4 bytes, big-endian), their names, and a body (vaultdb/btree)

The other pages are bookkeeping rows. A page's *address* is the collection's id and the page's name. A name is the
random *stamp* of the attempt that wrote the page, and a number. A page never changes and an address is never reused, so
a cached page is always valid. Every change rewrites the root, which is therefore all that a transaction must compare.

The state machine reads the names in a page, but never its body.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from vaultdb import limits
from vaultdb.btree.links import NAME_BYTES
from vaultdb.kv.store import COLLECTION_FIELDS, VALUE_FIELD

ID_BYTES: Final = 12
STAMP_BYTES: Final = 8
_COUNT_BYTES: Final = 4

MARKER: Final = limits.COLLECTION_MARKER


class Summary(NamedTuple):
    kind: str
    """The type, as the Redis command TYPE names it."""
    length: int
    size_bytes: int
    """The total size of the elements."""

    def packed(self, tag: int) -> bytes:
        """`tag` must change with the elements, so that a comparison of two summaries shows the change."""
        fields = (MARKER, self.kind.encode(), self.length, self.size_bytes, tag)
        return b'%b,"type":"%b","length":%d,"bytes":%d,"tag":"%08x"}' % fields


def parse_summary(value: bytes | None) -> Summary | None:
    """Decode a summary. Return None for any other value."""
    if value is None or not value.startswith(MARKER):
        return None
    try:
        fields = json.loads(value)
        return Summary(str(fields["type"]), int(fields["length"]), int(fields["bytes"]))
    except (ValueError, TypeError, LookupError, OverflowError, RecursionError):
        return None


def data_bytes(versioned: Sequence[Any]) -> int:
    """Return the size of a stored value, or of all elements if it is a collection."""
    summary = parse_summary(versioned[VALUE_FIELD]) if len(versioned) == COLLECTION_FIELDS else None
    return len(versioned[VALUE_FIELD]) if summary is None else summary.size_bytes


def split_names(names: bytes) -> list[bytes]:
    return [names[at : at + NAME_BYTES] for at in range(0, len(names), NAME_BYTES)]


def has_pages(root: bytes) -> bool:
    """Return whether a root refers to any page. A small collection is just its root."""
    return any(root[ID_BYTES : ID_BYTES + _COUNT_BYTES])
