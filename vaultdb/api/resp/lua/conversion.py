"""Converts values between Lua and the Redis protocol. `to_lua` is the only way for a value to enter Lua."""

from __future__ import annotations

import math
from decimal import Decimal
from typing import Any

from lupa import lua51

from vaultdb.api.resp.replies import (
    NULL_ARRAY,
    Blocked,
    EncodedReply,
    Reply,
    encode,
    error,
    format_double,
    split_aggregate,
)

_SCALARS = frozenset({type(None), bool, int, float, bytes})
_DEPTH_MAX = 100
_LINE_ENDS = bytes.maketrans(b"\r\n", b"  ")


def to_lua(lua: lua51.LuaRuntime, value: object) -> Any:
    """Convert None, a bool, int, float or bytes, or a list or dict of these.

    Raises TypeError for every other type, including subclasses, because lupa would pass the Python object itself.
    """
    if type(value) in _SCALARS:
        return value
    if type(value) is list:
        return lua.table_from([to_lua(lua, item) for item in value])
    if type(value) is dict:
        return lua.table_from({to_lua(lua, key): to_lua(lua, item) for key, item in value.items()})
    raise TypeError(f"internal error: a value of type {type(value).__name__} cannot be passed to Lua")


def from_reply(reply: Reply, protocol: int) -> object:
    """Return the plain value that a script sees for a command's reply, after `setresp(protocol)`."""
    if reply is None or reply is NULL_ARRAY:
        return None if protocol == 3 else False
    if isinstance(reply, EncodedReply):
        return {b"err" if reply.startswith(b"-") else b"ok": reply[1:-2]}
    if type(reply) is float:
        return {b"double": reply} if protocol == 3 else format_double(reply)
    if type(reply) is Blocked:
        return from_reply(reply.reply, protocol)
    if not isinstance(reply, (list, dict)):
        return reply
    header, parts = split_aggregate(reply, protocol)
    items = [part if type(part) is bytes else from_reply(part, protocol) for part in parts]
    if header.startswith(b"%"):
        return {b"map": dict(zip(items[::2], items[1::2], strict=True))}
    return {b"set": dict.fromkeys(items, True)} if header.startswith(b"~") else items


def format_number(number: float) -> bytes:
    """Return the shortest text that is read back as the same number, in Valkey's notation."""
    if not math.isfinite(number):
        return b"%b%f" % (b"-" if math.copysign(1, number) < 0 else b"", abs(number))
    if abs(number) <= 2**62 and number == int(number):
        return b"%d" % number
    decimal = Decimal(repr(float(number))).normalize()
    exponent, magnitude = int(decimal.as_tuple().exponent), abs(decimal.adjusted())
    is_plain = exponent < 8 if exponent >= 0 else exponent > -7 or magnitude < 4
    return format(decimal, "f" if is_plain else "e").encode()


def to_reply(value: Any, protocol: int, script_protocol: int, depth: int = 0) -> Reply:
    """Convert the value that a Lua script returned to a Redis reply. `protocol` is the client's RESP version, and
    `script_protocol` is the version that the script chose with `setresp`.
    """
    if type(value) is bytes:
        return value
    if type(value) is bool:
        if script_protocol == 2:
            return 1 if value else None
        return EncodedReply(b"#t\r\n" if value else b"#f\r\n") if protocol == 3 else int(value)
    if type(value) in (int, float):
        return int(value) if -(2**63) <= value < 2**63 else -(2**63)
    if not _is_table(value):
        return None
    if depth == _DEPTH_MAX:
        return error("ERR reached lua stack limit")
    members: Any = _members(value)
    for field, mark in ((b"err", b"-"), (b"ok", b"+")):
        if type(text := members.get(field)) is bytes:
            text = text.partition(b"\0")[0].rstrip(b"\r\n") if field == b"err" else text
            return EncodedReply(mark + one_line(text) + b"\r\n")
    if type(number := members.get(b"double")) in (int, float):
        text = b"nan" if math.isnan(number) else format_number(number)
        return EncodedReply(b",%b\r\n" % text) if protocol == 3 else text
    if type(text := members.get(b"big_number")) is bytes:
        return EncodedReply(b"(%b\r\n" % one_line(text)) if protocol == 3 else one_line(text)
    if _is_table(verbatim := members.get(b"verbatim_string")):
        fields = _members(verbatim)
        form, text = fields.get(b"format"), fields.get(b"string")
        if type(form) is type(text) is bytes:
            return (
                EncodedReply(b"=%d\r\n%b:%b\r\n" % (len(text) + 4, form[:3].ljust(3), text)) if protocol == 3 else text
            )
    if _is_table(pairs := members.get(b"map")):
        items = [part for pair in pairs.items() for part in pair]
        header = b"%%%d\r\n" % (len(items) // 2)
    elif _is_table(elements := members.get(b"set")):
        items = list(elements.keys())
        header = b"~%d\r\n" % len(items)
    else:
        items, header = [], b""
        while (item := members.get(len(items) + 1)) is not None:
            items.append(item)
    parts = [to_reply(item, protocol, script_protocol, depth + 1) for item in items]
    return EncodedReply(header + b"".join([encode(part, 3) for part in parts])) if header and protocol == 3 else parts


def one_line(text: bytes) -> bytes:
    """Return a status or error message as a single line, with line breaks replaced by spaces. As in Valkey, the text is
    cut off at the first NUL byte.
    """
    return text.partition(b"\0")[0].translate(_LINE_ENDS)


def _is_table(value: Any) -> bool:
    return bool(lua51.lua_type(value) == "table")


def _members(table: Any) -> dict[Any, Any]:
    """Return the contents of a Lua table as a dict, because indexing the table would call its metamethods. Boolean keys
    are left out, because True equals 1 in Python.
    """
    return {key: item for key, item in table.items() if type(key) is not bool}
