"""Formats the trace of a run as readable lines."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgspec import structs

from tests.raft.rendering import message_text, ready_lines
from vaultdb.raft.messages import KINDS, Append, Entry, EntryKind
from vaultdb.raft.state import Ready
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire.codec import unpack

_RAFT = frozenset(KINDS)
_WIDTH = 160
"""Long items are truncated to this many characters."""


def _readable(entries: Iterable[Entry]) -> list[Entry]:
    """Return the entries with each command payload replaced by a description of its session, key and value."""
    return [
        structs.replace(entry, payload=_commands(entry.payload).encode()) if entry.kind == EntryKind.COMMAND else entry
        for entry in entries
    ]


def _commands(payload: bytes) -> str:
    return " ".join(f"n{origin}:{batch} {_command(unpack(packed))}" for origin, _, batch, packed in unpack(payload)[1])


def _command(command: list[Any]) -> str:
    """Describe a swap, or one of the real proposals that the read-path seeds use instead."""
    return "session {}.{} k{}={}".format(*command) if type(command[0]) is int else str(command)


def lines(trace: Iterable[tuple[int, Any]]) -> list[str]:
    return [f"{when / NS_PER_MS:11.3f}  {line}" for when, what in trace for line in _lines(what)]


def _lines(what: Any) -> list[str]:
    match what:
        case str():
            return [what]
        case (int(node), Ready() as ready):
            return ready_lines(node, structs.replace(ready, entries=_readable(ready.entries)))
        case (str(verb), (src, dst), item):
            if isinstance(item, Append):
                item = structs.replace(item, entries=_readable(item.entries))
            text = (type(item) in _RAFT and message_text(item)) or f"n{src} → n{dst}  {str(item)[:_WIDTH]}"
            return [f"{verb}  {text}"]
    raise AssertionError(what)
