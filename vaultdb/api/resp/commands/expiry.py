"""Commands about how long keys live. A ttl is log time, by which nothing expires early; times of day are those of this
node's clock.
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.api.resp.arguments import Arguments, integer
from vaultdb.api.resp.replies import Refusal, Reply
from vaultdb.api.resp.table import Command, command
from vaultdb.api.resp.views import Item, View
from vaultdb.kv import commands

MISSING, ENDLESS = -2, -1
_MS = {b"EX": 1_000, b"PX": 1, b"EXAT": 1_000, b"PXAT": 1}
_CONDITIONS = (b"NX", b"XX", b"GT", b"LT")


def lifetime_ms(command: str, unit: bytes, time: bytes, wall_ms: int) -> int:
    """The lifetime from now on, for EX, PX, EXAT or PXAT; negative for a time that is over. Raises Refusal."""
    if integer(time) <= 0:
        raise Refusal(f"ERR invalid expire time in '{command}' command")
    return _ttl_ms(command, unit, time, wall_ms) or -1


def _ttl_ms(command: str, unit: bytes, time: bytes, wall_ms: int) -> int:
    """Raises Refusal."""
    time_ms = integer(time) * _MS[unit]
    if time_ms < commands.INTEGER_MIN:
        raise Refusal(f"ERR invalid expire time in '{command}' command")
    ttl_ms = time_ms - (wall_ms if unit.endswith(b"AT") else 0)
    if ttl_ms > limits.TTL_MS_MAX:
        longest = f"a key expires after {limits.TTL_MS_MAX // 1_000} seconds (ten years) at the latest"
        raise Refusal(f"ERR invalid expire time in '{command}' command: {longest}")
    return ttl_ms


def _expire(name: str, unit: bytes) -> Command:
    def act(view: View, arguments: Arguments) -> Reply:
        key, time = arguments[:2]
        conditions = _conditions(arguments[2:])
        ttl_ms = _ttl_ms(name, unit, time, view.wall_ms)
        item = view.peek(key)
        if item is None or not _hold(conditions, view, item, ttl_ms):
            return 0
        if ttl_ms <= 0:
            view.delete(key)
        else:
            view.expire(key, item, ttl_ms)
        return 1

    what = "at a time of day" if unit.endswith(b"AT") else "after a time"
    time = ("unix-time-" if unit.endswith(b"AT") else "") + ("seconds" if _MS[unit] > 1 else "milliseconds")
    usage = f"{name} key {time} [NX | XX | GT | LT]"
    return command(usage, f"Let a key expire {what}", group="generic", writes=True, act=act)


def _conditions(words: Arguments) -> set[bytes]:
    """Raises Refusal."""
    found = set()
    for word in words:
        if word.upper() not in _CONDITIONS:
            raise Refusal(f"ERR Unsupported option {word.decode(errors='replace')}")
        found.add(word.upper())
    if b"NX" in found and len(found) > 1:
        raise Refusal("ERR NX and XX, GT or LT options at the same time are not compatible")
    if found >= {b"GT", b"LT"}:
        raise Refusal("ERR GT and LT options at the same time are not compatible")
    return found


def _hold(conditions: set[bytes], view: View, item: Item, ttl_ms: int) -> bool:
    """A key without a ttl counts as one that lives for ever."""
    if not conditions:
        return True
    present_ms = view.ttl_ms(item)
    if present_ms is None:
        return conditions <= {b"NX", b"LT"}
    if b"NX" in conditions:
        return False
    return (b"GT" not in conditions or ttl_ms > present_ms) and (b"LT" not in conditions or ttl_ms < present_ms)


def _left(name: str, unit_ms: int, summary: str, *, is_time_of_day: bool = False) -> Command:
    def act(view: View, arguments: Arguments) -> Reply:
        item = view.peek(arguments[0])
        if item is None:
            return MISSING
        ttl_ms = view.ttl_ms(item)
        if ttl_ms is None:
            return ENDLESS
        return (ttl_ms + (view.wall_ms if is_time_of_day else 0) + unit_ms // 2) // unit_ms

    return command(f"{name} key", summary, group="generic", act=act, wants_time=True)


def _persist(view: View, arguments: Arguments) -> Reply:
    item = view.peek(arguments[0])
    if item is None or not item.deadline_ms + item.ttl_ms:
        return 0
    view.expire(arguments[0], item, 0)
    return 1


COMMANDS = (
    _expire("expire", b"EX"),
    _expire("pexpire", b"PX"),
    _expire("expireat", b"EXAT"),
    _expire("pexpireat", b"PXAT"),
    _left("ttl", 1_000, "The seconds that a key has left"),
    _left("pttl", 1, "The milliseconds that a key has left"),
    _left("expiretime", 1_000, "When a key expires, in seconds", is_time_of_day=True),
    _left("pexpiretime", 1, "When a key expires, in milliseconds", is_time_of_day=True),
    command("persist key", "Let a key live for ever", group="generic", writes=True, act=_persist),
)
