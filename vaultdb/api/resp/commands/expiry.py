"""Commands that set and read the expiry of keys.

A ttl is measured in log time, the cluster's replicated clock, so no key expires early. Absolute times refer to this
node's wall clock.
"""

from __future__ import annotations

from collections.abc import Sequence

from vaultdb import limits
from vaultdb.api.resp.arguments import Arguments, parse_integer
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.plans import WritePlan
from vaultdb.api.resp.replies import CommandError, Reply
from vaultdb.api.resp.txn.buffer import BufferedValue, TxnBuffer
from vaultdb.kv import commands
from vaultdb.runtime import clock

MISSING, NO_EXPIRY = -2, -1
_MS_PER_UNIT = {b"EX": 1_000, b"PX": 1, b"EXAT": 1_000, b"PXAT": 1}
_RELATIVE_UNITS = {b"expire": b"EX", b"pexpire": b"PX"}
_CONDITIONS = (b"NX", b"XX", b"GT", b"LT")


def lifetime_ms(command: str, unit: bytes, time: bytes, wall_ms: int) -> int:
    """Convert the argument of EX, PX, EXAT or PXAT to a ttl from now, which is negative if the time has passed. Raises
    CommandError.
    """
    if parse_integer(time) <= 0:
        raise CommandError(f"ERR invalid expire time in '{command}' command")
    return _ttl_ms(command, unit, time, wall_ms) or -1


def _ttl_ms(command: str, unit: bytes, time: bytes, wall_ms: int) -> int:
    """Convert a duration or a Unix time in `unit` to milliseconds from now. Raises CommandError if it is out of
    range.
    """
    time_ms = parse_integer(time) * _MS_PER_UNIT[unit]
    ttl_ms = time_ms - (wall_ms if unit.endswith(b"AT") else 0)
    if time_ms < commands.INTEGER_MIN or ttl_ms + wall_ms > commands.INTEGER_MAX:
        raise CommandError(f"ERR invalid expire time in '{command}' command")
    return min(ttl_ms, limits.REDIS_TTL_MS_MAX)


def _expire_command(name: str, unit: bytes) -> KeyCommand:
    def handler(buffer: TxnBuffer, arguments: Arguments) -> Reply:
        key, time = arguments[:2]
        conditions = _parse_conditions(arguments[2:])
        ttl_ms = _ttl_ms(name, unit, time, buffer.wall_ms)
        item = buffer.peek(key)
        if item is None or not _conditions_hold(conditions, buffer, item, ttl_ms):
            return 0
        if ttl_ms <= 0:
            buffer.delete(key)
        else:
            buffer.expire(key, item, ttl_ms)
        return 1

    when = ("at a Unix time") if unit.endswith(b"AT") else "after a duration"
    time = ("unix-time-" if unit.endswith(b"AT") else "") + ("seconds" if _MS_PER_UNIT[unit] > 1 else "milliseconds")
    usage = f"{name} key {time} [NX | XX | GT | LT]"
    return KeyCommand(usage, f"Make a key expire {when}", handler, group="generic", writes=True)


def plan_renewal(key: bytes, request: Sequence[bytes]) -> WritePlan | None:
    """Express an unconditional EXPIRE or PEXPIRE as a command that cannot conflict. Return None for other requests.

    Only merged requests use this. By itself, EXPIRE reads first, which saves the commit if its key is missing.
    """
    if len(request) != 3 or (unit := _RELATIVE_UNITS.get(request[0])) is None:
        return None
    if (ttl_ms := _ttl_ms(request[0].decode(), unit, request[2], clock.wall_ms())) <= 0:
        return None
    renewal = commands.unchecked_txn([], [commands.ExpireOp(commands.EXPIRE, key, ttl_ms)], [])
    return WritePlan(renewal, lambda result: result.op_results[0])


def _parse_conditions(words: Arguments) -> set[bytes]:
    """Parse the options NX, XX, GT and LT of EXPIRE. Raises CommandError."""
    found = set()
    for word in words:
        if word.upper() not in _CONDITIONS:
            raise CommandError(f"ERR Unsupported option {word.decode(errors='replace')}")
        found.add(word.upper())
    if b"NX" in found and len(found) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if found >= {b"GT", b"LT"}:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return found


def _conditions_hold(conditions: set[bytes], buffer: TxnBuffer, item: BufferedValue, ttl_ms: int) -> bool:
    """Return whether NX, XX, GT and LT allow the new ttl. A key without a ttl counts as having an infinite one."""
    if not conditions:
        return True
    current_ms = buffer.ttl_ms(item)
    if current_ms is None:
        return conditions <= {b"NX", b"LT"}
    if b"NX" in conditions:
        return False
    return (b"GT" not in conditions or ttl_ms > current_ms) and (b"LT" not in conditions or ttl_ms < current_ms)


def _ttl_command(name: str, unit_ms: int, summary: str, *, is_time_of_day: bool = False) -> KeyCommand:
    def handler(buffer: TxnBuffer, arguments: Arguments) -> Reply:
        item = buffer.peek(arguments[0])
        if item is None:
            return MISSING
        ttl_ms = buffer.ttl_ms(item)
        if ttl_ms is None:
            return NO_EXPIRY
        return (ttl_ms + (buffer.wall_ms if is_time_of_day else 0) + unit_ms // 2) // unit_ms

    return KeyCommand(f"{name} key", summary, handler, group="generic", needs_log_time=True)


def _persist(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    item = buffer.peek(arguments[0])
    if item is None or not item.deadline_ms + item.ttl_ms:
        return 0
    buffer.expire(arguments[0], item, 0)
    return 1


COMMANDS = (
    _expire_command("expire", b"EX"),
    _expire_command("pexpire", b"PX"),
    _expire_command("expireat", b"EXAT"),
    _expire_command("pexpireat", b"PXAT"),
    _ttl_command("ttl", 1_000, "Get a key's TTL in seconds"),
    _ttl_command("pttl", 1, "Get a key's TTL in milliseconds"),
    _ttl_command("expiretime", 1_000, "Get a key's expiry time in Unix seconds", is_time_of_day=True),
    _ttl_command("pexpiretime", 1, "Get a key's expiry time in Unix milliseconds", is_time_of_day=True),
    KeyCommand("persist key", "Remove a key's TTL", _persist, group="generic", writes=True),
)
