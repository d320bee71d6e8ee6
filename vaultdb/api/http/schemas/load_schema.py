"""The JSON Schemas of GET /load, which load/node_load.py builds, and of the limits of tokens and roles."""

from __future__ import annotations

from vaultdb import limits
from vaultdb.api.auth.rate_limits import Limits
from vaultdb.api.http.schemas.json_schema import (
    BASE64,
    COUNT,
    NUMBER,
    TEXT,
    Schema,
    array,
    between,
    closed,
    described,
    each,
    enum,
    nullable,
    record,
    ref,
)
from vaultdb.api.load.clients import COUNTERS
from vaultdb.api.load.slow_log import HTTP, REDIS

_LIMITS = dict.fromkeys(Limits._fields, nullable(COUNT))
_CLIENT = each("token address name", nullable(TEXT))
_USES = each("reads_per_s writes_per_s", NUMBER)
_BYTES = described("The exact name, if that is not UTF-8. The text then has escapes such as `\\xff`.", BASE64)

NEW_LIMITS = described(
    "The limits to change. Null removes a limit, and those that are left out stay as they are.",
    closed({f"{name}?": nullable(between(0, limits.TOKEN_LIMIT_MAX)) for name in Limits._fields}),
)

SCHEMAS: dict[str, Schema] = {
    "Limits": described("Rates per second, and connections, on each node. Null stands for no limit.", record(_LIMITS)),
    "LimitsSet": record({"name": TEXT, "limits": ref("Limits"), "revision": COUNT}),
    "Load": record({
        "node": TEXT,
        "window_s": described("The time over which the rates are averaged.", NUMBER),
        "clients": described(
            "Tokens, or addresses with names, busiest first. A row with none of these stands for all others.",
            array(record({**_CLIENT, "connections": COUNT, **{f"{name}_per_s": NUMBER for name in COUNTERS}})),
        ),
        "keys": described(
            "Estimated from a sample, busiest first.", array(record({"key": TEXT, "key_base64?": _BYTES, **_USES}))
        ),
        "prefixes": array(record({"prefix": TEXT, "prefix_base64?": _BYTES, **_USES})),
        "hidden_keys": described("The number of busy keys that the caller may not read.", COUNT),
        "slow": described("The latest slow requests, newest first.", array(record({
            **each("id time_ms", COUNT),
            "duration_ms": NUMBER,
            "protocol": enum(HTTP, REDIS),
            "request": described("The method and route, or the command.", TEXT),
            "key": described("Null if there is none, or if the caller may not read it.", nullable(TEXT)),
            "key_base64?": _BYTES,
            "status": described("The HTTP status, or its equivalent for a Redis reply.", COUNT),
            **_CLIENT,
        }))),
        "limits": array(record({"token": TEXT, **_LIMITS})),
    }),
}  # fmt: skip
