"""Encodes a streamed scan as newline-delimited JSON."""

import json

from vaultdb import limits
from vaultdb.api.http.protocol import json_rows
from vaultdb.api.model.scans import Row
from vaultdb.errors import VaultError

MEDIA_TYPE = "application/x-ndjson"
CHUNK_BYTES = 64 * limits.KIB
"""The size of the chunks in which a streamed scan is sent. To avoid the write timeout, a client must read 1.5 times
this many bytes within that timeout.
"""


class Encoder:
    """Encodes a streamed scan as NDJSON: a first line with the revision, one line for each key, and a last line with
    the number of keys or an error.
    """

    def begin(self, revision: int) -> bytes:
        return b'{"revision":%d}\n' % revision

    def rows(self, rows: list[Row]) -> list[bytes]:
        return _in_chunks(json_rows.rows(rows))

    def end(self, count: int, cursor: str | None) -> bytes:
        return f'{{"count":{count},{continuation(cursor)}}}\n'.encode()

    def error(self, error: VaultError) -> bytes:
        fields = {"code": error.code, "title": error.title, "detail": str(error)}
        return (json.dumps({"error": fields}, ensure_ascii=False) + "\n").encode()


def _in_chunks(lines: list[str]) -> list[bytes]:
    """Join lines into chunks of CHUNK_BYTES. A chunk may exceed that size by part of a line."""
    chunks: list[bytes] = []
    pending: list[str] = []
    characters = 0
    for line in lines:
        pending.append(line)
        characters += len(line)
        if characters >= CHUNK_BYTES:
            chunks.append(json_rows.encode_lines("\n".join(pending) + "\n"))
            pending, characters = [], 0
    if pending:
        chunks.append(json_rows.encode_lines("\n".join(pending) + "\n"))
    return chunks


def continuation(cursor: str | None) -> str:
    """Return the JSON members "more" and "cursor" of a page."""
    return '"more":false,"cursor":null' if cursor is None else f'"more":true,"cursor":"{cursor}"'
