"""Lists and changes retention rules, and purges keys. Changes and purges are writes to internal keys, which every
storage process acts on (storage/db/retention.py, storage/db/purge.py).
"""

from __future__ import annotations

from typing import Protocol

from vaultdb import limits
from vaultdb.api.model.admin import FORGET, PURGE, RETAIN, RETENTION, VERSIONS, AdminRequest
from vaultdb.api.model.levels import LINEARIZABLE
from vaultdb.api.model.node import KeyAccess, read, update_internal_key, write
from vaultdb.api.model.results import Fields
from vaultdb.errors import ChangeRefused, NotFound, TooMany, shown
from vaultdb.kv import commands, retention
from vaultdb.kv.retention import PrefixRule
from vaultdb.versions import COMMANDS_WITH_RETENTION

OPERATIONS = (RETENTION, RETAIN, FORGET, PURGE)


class KeysAndAdmin(KeyAccess, Protocol):
    async def admin(self, request: AdminRequest) -> Fields: ...


async def execute(node: KeysAndAdmin, request: AdminRequest, by: str = "") -> Fields:
    """Execute one of OPERATIONS and return its result. `by` is the token name that is recorded with a purge.

    Raises Rejected, or Unknown for a change that may have taken effect.
    """
    if request.operation == RETENTION:
        found = (await read(node, (limits.RETENTION_KEY,), LINEARIZABLE)).result()
        return {"rules": [_document(rule) for rule in retention.decode_rules(found.value)]}
    in_use = (await node.admin(AdminRequest(VERSIONS, None)))["in_use"]
    if in_use["commands"] < COMMANDS_WITH_RETENTION:
        raise ChangeRefused("the nodes may not all know this yet; `vaultdb cluster upgrade` switches it on")
    if request.operation == PURGE:
        key: bytes = request.argument
        revision = (await write(node, (commands.PUT, [limits.PURGE_KEY, key]), by=by)).revision
        return {"key": key.decode(errors="replace"), "revision": revision}
    if request.operation == RETAIN:
        rule: PrefixRule = request.argument
        revision = await update_internal_key(node, limits.RETENTION_KEY, lambda value: _with_rule(value, rule))
        return {**_document(rule), "revision": revision}
    prefix: bytes = request.argument
    revision = await update_internal_key(node, limits.RETENTION_KEY, lambda value: _without_rule(value, prefix))
    return {"prefix": prefix.decode(errors="replace"), "revision": revision}


def _with_rule(value: bytes | None, rule: PrefixRule) -> bytes:
    rules = {one.prefix: one for one in retention.decode_rules(value)} | {rule.prefix: rule}
    if len(rules) > limits.RETENTION_RULES_MAX:
        raise TooMany(f"there are {limits.RETENTION_RULES_MAX} rules already, which is the most")
    return retention.encode_rules(rules.values())


def _without_rule(value: bytes | None, prefix: bytes) -> bytes:
    rules = retention.decode_rules(value)
    rest = [rule for rule in rules if rule.prefix != prefix]
    if len(rest) == len(rules):
        raise NotFound(f"there is no rule for the prefix {shown(prefix)}")
    return retention.encode_rules(rest)


def _document(rule: PrefixRule) -> Fields:
    return {
        "prefix": rule.prefix.decode(errors="replace"),
        "age_ms": rule.age_ms or None,
        "count": rule.count or None,
    }
