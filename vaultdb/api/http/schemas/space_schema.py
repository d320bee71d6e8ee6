"""The JSON Schemas of the responses of /usage, /disk and /compact."""

from __future__ import annotations

from vaultdb.api.http.schemas.json_schema import (
    BASE64,
    BOOLEAN,
    COUNT,
    NUMBER,
    TEXT,
    Schema,
    array,
    described,
    each,
    enum,
    nullable,
    record,
)
from vaultdb.wire import ipc

_ACCURACY = described(
    "`at_least`: the figures are lower bounds, because the node is still sampling its keys.",
    enum(ipc.EXACT, ipc.ESTIMATE, ipc.AT_LEAST),
)
_SIZE = {"keys": COUNT, "bytes": described("The length of the keys and their values, before compression.", COUNT)}

SCHEMAS: dict[str, Schema] = {
    "Usage": record({
        "prefix": TEXT,
        "revision": COUNT,
        **_SIZE,
        "accuracy": _ACCURACY,
        "entries": array(record({
            "name?": described("The whole prefix of a folder, or a key.", TEXT),
            "name_base64?": described("Replaces `name` if that is not UTF-8.", BASE64),
            "folder": BOOLEAN,
            **_SIZE,
            "accuracy": _ACCURACY,
        })),
        "other": described("The part of the total that is in none of the entries.", record(_SIZE)),
        "next?": described("With `order=name`, send it as `start` for the next page.", nullable(TEXT)),
        "next_base64?": described("Replaces `next` if that is not UTF-8.", BASE64),
    }),
    "Disk": record({
        "node": TEXT,
        **each("data_bytes history_bytes retained_bytes", described("A part of the database, uncompressed.", COUNT)),
        "data_accuracy": _ACCURACY,
        **each("database_bytes log_bytes snapshot_bytes", described("The size of files.", COUNT)),
        **each("free_bytes reserve_bytes", COUNT),
    }),
    "Compaction": record({
        "state": described("`idle`: there was none since the node started.", enum("idle", "running", "done", "failed")),
        "progress": described("The share of the database that has been rewritten, from 0 to 1.", NUMBER),
        "error": nullable(TEXT),
    }),
}  # fmt: skip
