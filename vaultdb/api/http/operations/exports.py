"""Adds the parts (kv/encoding/parts.py) of collections, marked strings and expiring keys to a streamed scan."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence

from vaultdb import limits
from vaultdb.api.http.protocol import json_rows
from vaultdb.api.model.levels import STALE
from vaultdb.api.model.node import PageReader
from vaultdb.api.model.scans import Row
from vaultdb.api.resp.elements import ElementReader
from vaultdb.kv.encoding import parts
from vaultdb.kv.encoding.hashes import decode_hash, resembles_hash
from vaultdb.kv.store import STRING_MARK, VALUE_FIELD, binding_of, root_of, root_or_mark
from vaultdb.runtime import loop_slices

_LEASED = f'{{"{parts.LEASED_FIELD}":true,'.encode()


async def with_parts(
    log_ms: int, has_ttls: bool, has_leases: bool, rows: list[Row], reader_of: Callable[[Sequence[bytes]], PageReader]
) -> AsyncIterator[list[Row] | bytes]:
    """Yield all rows, and before a key's row the lines with its parts. TTLs are counted from `log_ms`."""
    wanted = [at for at, row in enumerate(rows) if has_ttls or has_leases or _may_have_parts(row[1] or b"")]
    reader, start = reader_of([rows[at][0] for at in wanted]), 0
    for at, found in zip(wanted, await reader.open_view(STALE), strict=True):
        if found is None:
            continue
        with_ttl, is_marked = bool(root_of(found)) or (has_ttls and any(found[2:3])), root_or_mark(found) == STRING_MARK
        if is_marked:  # Decoding takes time.
            await loop_slices.checkpoint("scan")
        is_leased = has_leases and binding_of(found)[1] != 0
        if with_ttl or is_leased or (is_marked and decode_hash(found[VALUE_FIELD]) is not None):
            yield rows[start:at]
            start, key = at, rows[at][0]
            async for part in ElementReader(reader, key, found, log_ms).export(with_ttl=with_ttl):
                yield _line(key, _LEASED + part[1:] if is_leased else part)
                await loop_slices.checkpoint("scan")
    async for rest in loop_slices.steps("scan", rows[start:]):
        yield rest


async def with_earlier_parts(
    marked: set[bytes], rows: list[Row], _reader_of: object
) -> AsyncIterator[list[Row] | bytes]:
    """Like `with_parts`, for an earlier revision. Only its marked strings have parts, because neither the elements of
    collections nor TTLs have a history. The scan adds their keys to `marked`.
    """
    start = 0
    for at, (key, value, _) in enumerate(rows if marked else ()):
        if key in marked:
            marked.remove(key)
            await loop_slices.checkpoint("scan")
            if value is not None and decode_hash(value) is not None:
                yield rows[start:at]
                start = at
                yield _line(key, parts.marked_string(value).packed())
    async for rest in loop_slices.steps("scan", rows[start:]):
        yield rest


def _line(key: bytes, part: bytes) -> bytes:
    return json_rows.encode_lines(f"{{{json_rows.member('key', key)},{part[1:].decode()}\n")


def _may_have_parts(value: bytes) -> bool:
    return value.startswith(limits.COLLECTION_MARKER) or resembles_hash(value)
