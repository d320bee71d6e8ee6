"""Lua tables as the libraries of scripts see them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from lupa import lua51

Lua = lua51.LuaRuntime

_KINDS = {type(None): "nil", bool: "boolean", bytes: "string", int: "number", float: "number"}


class ScriptFault(Exception):
    """Raised for what a script did wrong. The text becomes the Lua error."""


def kind_of(value: Any) -> str:
    """The Lua type of a value that came from Lua."""
    return _KINDS.get(type(value)) or str(lua51.lua_type(value))


def length_of_array(items: Iterable[tuple[Any, Any]]) -> tuple[int, int] | None:
    """The highest index of a table that has only positive integers as keys, and their number. Otherwise None."""
    highest = count = 0
    for key, _ in items:
        if type(key) is not int or key < 1:
            return None
        highest, count = max(highest, key), count + 1
    return highest, count


def text_of(value: Any, number_format: str) -> bytes | None:
    """A string or number as a string, or None for any other value."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, bool) or not isinstance(value, int | float):
        return None
    return (number_format % value).encode()
