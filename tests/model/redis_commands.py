"""Redis commands with their effects on the model. writes.py sends each of them alone, in MULTI and from a script."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any
from unittest.mock import ANY

from tests.api.resp.wire import Request
from tests.model.model import IMPORTED, PARTS, PROGRESS, STREAM, Draft, Failed, Group, Item
from tests.model.node import HASH_BYTES_MAX
from tests.model.world import DURATIONS_MS, World
from vaultdb.limits import COMMAND_BYTES_MAX, IMPORT_PARTS_TTL_MS

Effect = Callable[[Draft], Any]
"""Applies a command to the draft and returns the reply. Raises Failed, before any change, if the reply is an error."""
Command = Callable[[World, str], tuple[Request, Effect]]
COMMANDS: list[Command] = []
LARGE_VALUES = 5
"""This many calls of `set_large` exceed the size of one command."""


def command(function: Command) -> Command:
    COMMANDS.append(function)
    return function


@command
def get(_: World, key: str) -> tuple[Request, Effect]:
    return ("GET", key), lambda draft: _plain_value(draft, key)


def _plain_value(draft: Draft, key: str) -> bytes | None:
    if key in draft.keys and draft.keys[key].kind:
        raise Failed
    return draft.entry(key).value


@command
def set_(world: World, key: str) -> tuple[Request, Effect]:
    value, ttl_ms, option = world.value(), world.pick(DURATIONS_MS), world.pick(("", "PX", "NX", "KEEPTTL"))

    def effect(draft: Draft) -> bytes | None:
        if option == "NX" and key in draft.keys:
            return None
        item = Item(value, deadline_ms=draft.now_ms + ttl_ms if option == "PX" else 0)
        kept = draft.keys.get(key, item)._replace(value=value, kind="", elements=(), group=None)
        draft.put(key, (kept if option == "KEEPTTL" else item)._replace(is_string=True))
        return b"OK"

    return ("SET", key, value, *{"": (), "PX": ("PX", ttl_ms)}.get(option, (option,))), effect


def set_large(world: World, key: str) -> tuple[Request, Effect]:
    value = (b"large %d" % world.random.randrange(1_000)).ljust(COMMAND_BYTES_MAX // LARGE_VALUES + 1)

    def effect(draft: Draft) -> bytes:
        draft.put(key, Item(value))
        return b"OK"

    return ("SET", key, value), effect


@command
def delete(_: World, key: str) -> tuple[Request, Effect]:
    return ("DEL", key), lambda draft: int(draft.delete(key))


@command
def incrby(_: World, key: str) -> tuple[Request, Effect]:
    return ("INCRBY", key, 5), lambda draft: draft.increment(key, 5)


@command
def rename(world: World, key: str) -> tuple[Request, Effect]:
    target = world.key()

    def effect(draft: Draft) -> bytes:
        if key not in draft.keys:
            raise Failed
        if target != key:
            draft.put(target, draft.keys[key])
            draft.delete(key)
        return b"OK"

    return ("RENAME", key, target), effect


@command
def pexpire(world: World, key: str) -> tuple[Request, Effect]:
    ttl_ms = world.pick(DURATIONS_MS)

    def effect(draft: Draft) -> int:
        if key in draft.keys:
            draft.keys[key] = draft.keys[key]._replace(deadline_ms=draft.now_ms + ttl_ms, lease="")
        return int(key in draft.keys)

    return ("PEXPIRE", key, ttl_ms), effect


@command
def persist(_: World, key: str) -> tuple[Request, Effect]:
    def effect(draft: Draft) -> int:
        if key not in draft.keys or not draft.keys[key].deadline_ms:
            return 0
        draft.keys[key] = draft.keys[key]._replace(deadline_ms=0)
        return 1

    return ("PERSIST", key), effect


def _fields(draft: Draft, key: str) -> dict[str, str]:
    if key in draft.keys and draft.keys[key].kind == "hash":
        return dict(element.decode().split("=") for element in draft.keys[key].elements)
    value = _plain_value(draft, key)
    if value is not None and not value.startswith(b"{"):
        raise Failed
    return dict(json.loads(value or b"{}"))


def _store(draft: Draft, key: str, fields: dict[str, str]) -> None:
    if fields:
        value = json.dumps(fields, separators=(",", ":")).encode()
        item = draft.keys.get(key, Item(b""))._replace(value=value, is_string=False)
        if item.kind or len(value) > HASH_BYTES_MAX:
            item = item._replace(kind="hash", elements=tuple(sorted("=".join(one).encode() for one in fields.items())))
        draft.put(key, item)
    else:
        draft.delete(key)


@command
def hset(world: World, key: str) -> tuple[Request, Effect]:
    name, value = world.pick("fg"), str(world.random.randrange(100))
    if world.has_collections and world.chance(0.8):
        value = value.zfill(HASH_BYTES_MAX)

    def effect(draft: Draft) -> int:
        fields = _fields(draft, key)
        _store(draft, key, fields | {name: value})
        return int(name not in fields)

    return ("HSET", key, name, value), effect


@command
def hdel(world: World, key: str) -> tuple[Request, Effect]:
    name = world.pick("fg")

    def effect(draft: Draft) -> int:
        fields = _fields(draft, key)
        if fields.pop(name, None) is None:
            return 0
        _store(draft, key, fields)
        return 1

    return ("HDEL", key, name), effect


def bitfield(world: World, key: str) -> tuple[Request, Effect]:
    """Replace the first byte with a digit."""
    digit = world.pick(b"12")

    def effect(draft: Draft) -> list[int]:
        old = _plain_value(draft, key) or b"\0"
        if old[0] != digit:
            draft.put(key, draft.keys.get(key, Item(b""))._replace(value=bytes([digit]) + old[1:]))
        return [old[0]]

    return ("BITFIELD", key, "SET", "u8", 0, digit), effect


def bitop(world: World, key: str) -> tuple[Request, Effect]:
    source = world.key()

    def effect(draft: Draft) -> int:
        value = _plain_value(draft, source) or b""
        _ = draft.put(key, Item(value, is_string=True)) if value else draft.delete(key)
        return len(value)

    return ("BITOP", "OR", key, source), effect


def bitcount(_: World, key: str) -> tuple[Request, Effect]:
    return ("BITCOUNT", key), lambda draft: sum(map(int.bit_count, _plain_value(draft, key) or b""))


def set_like_hash(_: World, key: str) -> tuple[Request, Effect]:
    item = Item(b'{"g":"8"}', is_string=True)
    return ("SET", key, item.value), lambda draft: draft.put(key, item) and b"OK"


def type_(_: World, key: str) -> tuple[Request, Effect]:
    def effect(draft: Draft) -> bytes:
        item = draft.keys.get(key, Item(b"", kind="none"))
        return item.kind.encode() or (b"hash" if item.value.startswith(b"{") and not item.is_string else b"string")

    return ("TYPE", key), effect


BITMAP_COMMANDS: list[Command] = [bitfield, bitop, bitcount, set_like_hash, type_, type_]


def _new_element(world: World) -> bytes:
    world.counts["collection"] += 1
    return b"%09d" % world.counts["collection"]


def id_of(element: bytes) -> bytes:
    return b"%d-0" % int(element)


def collection(world: World, key: str) -> tuple[Request, Effect]:
    """Add an element to a collection, or remove its first."""
    known = world.model.keys.get(key, Item(b""))
    kind = known.kind or world.pick(("list", "set", "zset", "stream", "hash"))
    adds = not known.elements or world.chance(0.6)
    if kind == "hash":
        return (hset if adds else hdel)(world, key)
    element = _new_element(world) if adds else known.elements[0]
    entry_id = id_of(element)
    requests: dict[str, tuple[Request, Request]] = {
        "list": (("LREM", key, 1, element), ("RPUSH", key, element)),
        "set": (("SREM", key, element), ("SADD", key, element)),
        "zset": (("ZREM", key, element), ("ZADD", key, int(element), element)),
        "stream": (("XDEL", key, entry_id), ("XADD", key, entry_id, "field", element)),
    }

    def effect(draft: Draft) -> int | bytes:
        item = draft.keys.get(key, Item(b"", kind=kind))
        if item.kind != kind:
            raise Failed
        elements = (*item.elements, element) if adds else tuple(one for one in item.elements if one != element)
        if elements == item.elements:
            return 0
        _ = draft.put(key, item._replace(elements=elements)) if elements or kind == "stream" else draft.delete(key)
        return {"list": len(elements), "stream": entry_id}.get(kind, 1) if adds else 1

    return requests[kind][adds], effect


def consumer_group(world: World, _: str) -> tuple[Request, Effect]:
    """Take the next step towards a stream with a group that reads and acknowledges entries."""
    known, name = world.model.keys.get(STREAM, Item(b"", kind="stream")), world.name_of(STREAM)

    def stream(draft: Draft) -> Item:
        if (item := draft.keys.get(STREAM, Item(b"", kind="stream"))).kind != "stream":
            raise Failed
        return item

    def create(draft: Draft) -> bytes:
        if stream(draft).group:
            raise Failed
        draft.put(STREAM, stream(draft)._replace(group=Group()))
        return b"OK"

    def read(draft: Draft) -> object:
        if (item := stream(draft)).group is None:
            raise Failed
        if not (new := [one for one in item.elements if one > item.group.last]):
            return None
        draft.put(STREAM, item._replace(group=Group(new[-1], (*item.group.pending, *new))))
        return [[name.encode(), [[id_of(one), [b"field", one]] for one in new]]]

    def acknowledge(draft: Draft) -> int:
        if (item := stream(draft)).group is None or item.group.pending[:1] != (first,):
            return 0
        draft.put(STREAM, item._replace(group=Group(item.group.last, item.group.pending[1:])))
        return 1

    if known.kind != "stream":
        return delete(world, STREAM)
    if known.group is None:
        return ("XGROUP", "CREATE", STREAM, "g", 0, "MKSTREAM"), create
    if known.group.pending and world.chance(0.5):
        first = known.group.pending[0]
        return ("XACK", STREAM, "g", id_of(first)), acknowledge
    if max(known.elements, default=b"") > known.group.last:
        return ("XREADGROUP", "GROUP", "g", "c", "STREAMS", STREAM, ">"), read
    return collection(world, STREAM)


def import_part(world: World, _: str) -> tuple[Request, Effect]:
    """Import a part of a list, which is usually the one that must come next. Scripts cannot do this."""
    due = int(world.model.keys.get(PROGRESS, Item(b"run 0")).value.split()[1])
    number, more, mode = world.pick((due, due, due, 0, due + 1)), world.chance(0.5), world.pick(("NX", "REPLACE"))
    element, ttl_ms = _new_element(world), 0 if more else world.pick((0, 3_000))
    part = {"vaultdb_type": "list", "part": number, "more": more, "ttl_ms": ttl_ms, "elements": [element.decode()]}

    def effect(draft: Draft) -> list[object]:
        if number and draft.entry(PROGRESS).value != b"run %d" % number:
            return [Failed]
        item = Item(b"", kind="list", elements=(*(draft.keys[PARTS].elements if number else ()), element))
        draft.delete(PARTS)
        draft.delete(PROGRESS)
        if more:
            for key, one in (PARTS, item), (PROGRESS, Item(b"run %d" % (number + 1))):
                draft.put(key, one._replace(deadline_ms=draft.now_ms + IMPORT_PARTS_TTL_MS))
        elif mode == "NX" and IMPORTED in draft.keys:
            return [0]
        else:
            draft.put(IMPORTED, item._replace(deadline_ms=ttl_ms and draft.now_ms + ttl_ms))
        return [1]

    return ("VAULT.IMPORT", "run", mode, IMPORTED, json.dumps(part)), effect


@command
@command
@command
def publish(world: World, key: str) -> tuple[Request, Effect]:
    """PUBLISH is registered three times, so that transactions often have several messages. Channels are named after
    keys.
    """
    message = world.value()

    def effect(draft: Draft) -> object:
        draft.messages.append((key.encode(), message))
        return ANY  # The number of subscribers is 0 in a script.

    return ("PUBLISH", key.encode(), message), effect
