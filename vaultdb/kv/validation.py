"""Checks that a command decoded from the log is well-formed. Nothing about its structure is assumed.

Sizes and operation counts are not checked here. They were enforced before the command was proposed, and a later version
may have raised the limits.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain
from typing import Any, TypeGuard

from vaultdb import decimals
from vaultdb.kv import commands
from vaultdb.kv.commands import (
    DELETE,
    EQUAL,
    EXISTS,
    EXPIRE,
    GET,
    GET_REVISION,
    GREATER,
    INCREMENT,
    INTEGER_MAX,
    INTEGER_MIN,
    NUMBER,
    PUT,
    REVISION,
    STATE,
    VALUE,
)
from vaultdb.limits import SESSION_BYTES_MAX
from vaultdb.versions import COMMANDS_WITH_AUTHORS, COMMANDS_WITH_NUMBERS, FIRST, NEWEST

TTL_MS_CEILING = 2**62
"""The largest valid TTL. Added to any log time, it still fits into 64 bits."""


def match_plain_write(command: object) -> tuple[int, list[bytes]]:
    """Return (kind, operands) of a valid PUT without TTL or lease, or of a valid DELETE. Otherwise the kind is 0."""
    if type(command) is not list or len(command) != 2:
        return _NO_MATCH
    kind, operands = command
    if type(kind) is not int or type(operands) is not list or not operands:
        return _NO_MATCH
    if kind == PUT and len(operands) == 2:
        key, value = operands
        return (PUT, operands) if key and type(key) is bytes and type(value) is bytes else _NO_MATCH
    if set(map(type, operands)) != {bytes}:
        return _NO_MATCH
    if kind == PUT:
        is_valid = len(operands) % 2 == 0 and all(operands[::2])
    elif kind == DELETE:
        is_valid = all(operands)
    else:
        is_valid = False
    return (kind, operands) if is_valid else _NO_MATCH


_NO_MATCH: tuple[int, list[bytes]] = (0, [])


def match_put_only_txn(command: object) -> list[bytes] | None:
    """Return [key, value, ...] of a valid transaction that has no comparisons and only puts without TTL or lease.

    Return None for any other command. `is_valid_command` accepts the same transactions, but is slower.
    """
    if type(command) is not list or len(command) != 4 or type(command[2]) is not list:
        return None
    kind, compares, ops, otherwise = command
    if type(kind) is not int or kind != commands.TXN or compares != [] or otherwise != []:
        return None
    if set(map(type, ops)) != {list} or set(map(len, ops)) != {3}:
        return None
    kinds, keys, values = zip(*ops, strict=True)
    if set(map(type, kinds)) != {int} or set(kinds) != {PUT}:
        return None
    flat = [*chain.from_iterable(zip(keys, values, strict=True))]
    return flat if set(map(type, flat)) == {bytes} and all(keys) else None


def is_valid_command(command: object, version: int = FIRST.commands) -> TypeGuard[commands.Command]:
    """Return whether the command is well-formed, and exists in this `version` of the command format."""
    if type(command) is not list or not command or type(command[0]) is not int:
        return False
    check = _VALIDATORS.get(command[0])
    if check is None or _MIN_VERSIONS.get(command[0], version) > version or not check(command):
        return False
    return version >= NEWEST.commands or command[0] != commands.TXN or version >= _version_needed(command)


def _is_put(command: list[Any]) -> bool:
    return match_plain_write(command[:2])[0] == PUT and (len(command) == 2 or _is_ttl_and_lease(command[2:]))


def _is_delete(command: list[Any]) -> bool:
    return match_plain_write(command)[0] == DELETE


def _is_transaction(command: list[Any]) -> bool:
    if len(command) != 4:
        return False
    _, compares, then, otherwise = command
    if type(compares) is not list or type(then) is not list or type(otherwise) is not list:
        return False
    return all(map(_is_compare, compares)) and all(map(_is_op, then)) and all(map(_is_op, otherwise))


def _version_needed(transaction: list[Any]) -> int:
    _, compares, then, otherwise = transaction
    targets = {compare[1] for compare in compares}
    if NUMBER in targets:
        return COMMANDS_WITH_NUMBERS
    if STATE in targets or any(op[0] == EXPIRE for op in chain(then, otherwise)):
        return COMMANDS_WITH_AUTHORS
    return FIRST.commands


def _is_increment(command: list[Any]) -> bool:
    return (
        len(command) == 5
        and _is_key(command[1])
        and _is_integer(command[2], INTEGER_MIN)
        and all(bound is None or _is_integer(bound, INTEGER_MIN) for bound in command[3:])
    )


def _is_delete_range(command: list[Any]) -> bool:
    return len(command) == 4 and type(command[1]) is bytes and type(command[2]) is bytes and _is_integer(command[3], 1)


def _is_lease_grant(command: list[Any]) -> bool:
    return len(command) == 3 and _is_integer(command[1], 1) and _is_integer(command[2], 1, TTL_MS_CEILING)


def _is_lease(command: list[Any]) -> bool:
    return len(command) == 2 and _is_integer(command[1], 1)


def _is_session_open(command: list[Any]) -> bool:
    return len(command) == 3 and _is_session_name(command[1]) and _is_integer(command[2], 1, TTL_MS_CEILING)


def _is_session(command: list[Any]) -> bool:
    return len(command) == 2 and _is_session_name(command[1])


_VALIDATORS: dict[int, Callable[[list[Any]], bool]] = {
    commands.PUT: _is_put,
    commands.DELETE: _is_delete,
    commands.TXN: _is_transaction,
    commands.INCREMENT: _is_increment,
    commands.DELETE_RANGE: _is_delete_range,
    commands.LEASE_GRANT: _is_lease_grant,
    commands.LEASE_KEEP: _is_lease,
    commands.LEASE_REVOKE: _is_lease,
    commands.SESSION_OPEN: _is_session_open,
    commands.SESSION_KEEP: _is_session,
    commands.SESSION_CLOSE: _is_session,
}
_MIN_VERSIONS: dict[int, int] = {}
"""The first command version of each kind that was added later.

Replicas that run an older program refuse such a command, so newer ones must refuse it too until its version is active.
"""


def _is_op(op: object) -> bool:
    if type(op) is not list or len(op) < 2:
        return False
    kind, key = op[0], op[1]
    if type(kind) is not int or type(key) is not bytes or not key:
        return False
    if len(op) == 2:
        return kind in _KEY_ONLY_OPS
    if kind == PUT:
        return type(op[2]) is bytes and (len(op) == 3 or _is_ttl_and_lease(op[3:]))
    if kind == EXPIRE:
        return len(op) == 3 and _is_integer(op[2], 0, TTL_MS_CEILING)
    return kind == INCREMENT and _is_increment(op)


_KEY_ONLY_OPS = (DELETE, GET, GET_REVISION)


def _is_compare(compare: object) -> bool:
    if type(compare) is not list or len(compare) != 4:
        return False
    key, target, relation, operand = compare
    if type(key) is not bytes or not key or type(target) is not int or type(relation) is not int:
        return False
    if target == STATE:
        if relation != EQUAL or type(operand) is not list:
            return False
        return _is_integer(operand[0], 0) if len(operand) == 1 else all(_is_integer(number, 0) for number in operand)
    if target == EXISTS:
        return relation == EQUAL and type(operand) is bool
    if not EQUAL <= relation <= GREATER:
        return False
    if target == NUMBER:
        return type(operand) is bytes and decimals.parse(operand) is not None
    return _is_integer(operand, INTEGER_MIN) if target == REVISION else target == VALUE and type(operand) is bytes


def _is_ttl_and_lease(bound: list[Any]) -> bool:
    """Return whether this is a valid [ttl_ms, lease], of which at least one is 0."""
    return (
        len(bound) == 2
        and _is_integer(bound[0], 0, TTL_MS_CEILING)
        and _is_integer(bound[1], 0)
        and not (bound[0] and bound[1])
    )


def _is_key(key: object) -> bool:
    return type(key) is bytes and key != b""


def _is_session_name(name: object) -> bool:
    # Row keys store the length of the name in one byte.
    return type(name) is bytes and 1 <= len(name) <= SESSION_BYTES_MAX


def _is_integer(number: object, minimum: int, maximum: int = INTEGER_MAX) -> bool:
    return type(number) is int and minimum <= number <= maximum
