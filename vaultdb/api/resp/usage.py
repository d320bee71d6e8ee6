"""Parses the usage string of a command, from which its arity, key positions and COMMAND DOCS entry are derived.

    set key value [NX | XX] [GET] [EX seconds | PX milliseconds]

[x] is optional, x+ can be repeated, x | y is a choice, and upper-case words are literals.
"""

from __future__ import annotations

import re
from collections import deque
from typing import Any

from vaultdb.api.resp.replies import simple_string

_TOKEN = re.compile(r"[\[\]()|+]|[^\s\[\]()|+]+")
_TYPES = {
    "key": "key newkey source destination",
    "pattern": "pattern",
    "unix-time": "unix-time-seconds unix-time-milliseconds",
    "integer": "seconds milliseconds start end offset increment decrement cursor count destination-db numkeys index"
    " protover numreplicas timeout revision sequence lowest minimum maximum stop rank len limit min-idle-time",
    "double": "score weight",
}
_TYPE_OF = {name: kind for kind, names in _TYPES.items() for name in names.split()}

ArgumentSpec = dict[bytes, Any]
"""The description of one argument, in the format of COMMAND DOCS."""


def parse_usage(usage: str) -> list[ArgumentSpec]:
    """Parse a usage string that does not include the command name."""
    return _sequence(deque(_TOKEN.findall(usage)))


def _sequence(parts: deque[str]) -> list[ArgumentSpec]:
    """Consume and return the arguments up to the end of the current group or alternative."""
    found: list[ArgumentSpec] = []
    while parts and parts[0] not in ("]", ")", "|"):
        part = parts.popleft()
        if part in ("[", "("):
            argument = _group(parts)
        elif part.isupper():
            argument = {b"name": part.lower().encode(), b"type": b"pure-token", b"token": part.encode()}
            if parts and parts[0].islower():
                argument |= _named(parts.popleft())
        else:
            argument = _named(part)
        is_multiple = bool(parts) and parts[0] == "+"
        if is_multiple:
            parts.popleft()
        for flag, applies in (("optional", part == "["), ("multiple", is_multiple)):
            if applies:
                argument.setdefault(b"flags", []).append(simple_string(flag))
        found.append(argument)
    return found


def _group(parts: deque[str]) -> ArgumentSpec:
    """Consume everything up to the closing bracket, and return it as one argument."""
    choices = [_block(_sequence(parts))]
    while parts.popleft() == "|":
        choices.append(_block(_sequence(parts)))
    return choices[0] if len(choices) == 1 else {b"name": b"choice", b"type": b"oneof", b"arguments": choices}


def _block(arguments: list[ArgumentSpec]) -> ArgumentSpec:
    return arguments[0] if len(arguments) == 1 else {b"name": b"group", b"type": b"block", b"arguments": arguments}


def _named(name: str) -> ArgumentSpec:
    return {b"name": name.encode(), b"type": _TYPE_OF.get(name, "string").encode()}


def arity_of(arguments: list[ArgumentSpec], names: int = 1) -> int:
    """Return the number of words in a request, including `names` words for the command name. A negative number -n means
    at least n.
    """
    fewest = names + sum(map(_min_words, arguments))
    return fewest if all(map(_is_fixed, arguments)) else -fewest


def key_positions(arguments: list[ArgumentSpec]) -> tuple[int, int, int]:
    """Return the positions of the first and last key and the step between keys. The command name has position 0, and -1
    means the last word.
    """
    first = last = 0
    for position, argument in enumerate(arguments, 1):
        if argument[b"name"] == b"numkeys" or argument.get(b"token") == b"STREAMS":
            break  # the positions of the remaining keys depend on the request
        is_block = argument[b"type"] == b"block"
        parts = argument[b"arguments"] if is_block else [argument]
        if parts[0][b"type"] != b"key" or _has_flag(argument, "optional"):
            continue
        if _has_flag(argument, "multiple"):
            return first or position, -1 - sum(map(_min_words, arguments[position:])), len(parts)
        first, last = first or position, position
    return first, last, int(first > 0)


def _has_flag(argument: ArgumentSpec, flag: str) -> bool:
    return simple_string(flag) in argument.get(b"flags", ())


def _min_words(argument: ArgumentSpec) -> int:
    """Return the minimum number of words that an argument takes."""
    if _has_flag(argument, "optional"):
        return 0
    parts = argument.get(b"arguments", ())
    if argument[b"type"] == b"oneof":
        return min(map(_min_words, parts))
    if argument[b"type"] == b"block":
        return sum(map(_min_words, parts))
    return int(b"token" in argument) + int(argument[b"type"] != b"pure-token")


def _is_fixed(argument: ArgumentSpec) -> bool:
    """Return whether an argument always takes the same number of words."""
    parts = argument.get(b"arguments", ())
    is_even = argument[b"type"] != b"oneof" or len({*map(_min_words, parts)}) == 1
    return b"flags" not in argument and is_even and all(map(_is_fixed, parts))
