"""Changes the rules of retention, and purges keys. Both are writes of the cluster's own keys, which every storage
process acts upon (storage/retention.py, storage/purge.py).
"""

from __future__ import annotations

from typing import Protocol

from vaultdb import limits
from vaultdb.api.node.node import Keys, change, read, write
from vaultdb.api.requests.cluster_requests import FORGET, PURGE, RETAIN, RETENTION, VERSIONS, AdminRequest
from vaultdb.api.requests.levels import LINEARIZABLE
from vaultdb.api.requests.results import Fields
from vaultdb.errors import ChangeRefused, NotFound, TooMany, shown
from vaultdb.kv import commands, retention
from vaultdb.kv.retention import Rule
from vaultdb.versions import COMMANDS_WITH_RETENTION

OPERATIONS = (RETENTION, RETAIN, FORGET, PURGE)


class KeysAndAdmin(Keys, Protocol):
    async def admin(self, request: AdminRequest) -> Fields: ...


async def answer(node: KeysAndAdmin, request: AdminRequest, by: str = "") -> Fields:
    """Carry out one of OPERATIONS, and return the document to answer with. Raises Rejected, or Unknown for an order
    that may have been carried out. `by` is the name of the token that a purge is recorded with.
    """
    if request.operation == RETENTION:
        found = (await read(node, (limits.RETENTION_KEY,), LINEARIZABLE)).result()
        return {"rules": [_document(rule) for rule in retention.parsed(found.value)]}
    in_use = (await node.admin(AdminRequest(VERSIONS, None)))["in_use"]
    if in_use["commands"] < COMMANDS_WITH_RETENTION:
        raise ChangeRefused("the nodes may not all know this yet; `vaultdb cluster upgrade` switches it on")
    if request.operation == PURGE:
        key: bytes = request.argument
        revision = (await write(node, [commands.PUT, [limits.PURGE_KEY, key]], by=by)).revision
        return {"key": key.decode(errors="replace"), "revision": revision}
    if request.operation == RETAIN:
        rule: Rule = request.argument
        revision = await change(node, limits.RETENTION_KEY, lambda value: _with(value, rule))
        return {**_document(rule), "revision": revision}
    prefix: bytes = request.argument
    revision = await change(node, limits.RETENTION_KEY, lambda value: _without(value, prefix))
    return {"prefix": prefix.decode(errors="replace"), "revision": revision}


def _with(value: bytes | None, rule: Rule) -> bytes:
    rules = {one.prefix: one for one in retention.parsed(value)} | {rule.prefix: rule}
    if len(rules) > limits.RETENTION_RULES_MAX:
        raise TooMany(f"there are {limits.RETENTION_RULES_MAX} rules already, which is the most")
    return retention.packed(rules.values())


def _without(value: bytes | None, prefix: bytes) -> bytes:
    rules = retention.parsed(value)
    rest = [rule for rule in rules if rule.prefix != prefix]
    if len(rest) == len(rules):
        raise NotFound(f"there is no rule for the prefix {shown(prefix)}")
    return retention.packed(rest)


def _document(rule: Rule) -> Fields:
    return {
        "prefix": rule.prefix.decode(errors="replace"),
        "age_ms": rule.age_ms or None,
        "count": rule.count or None,
    }
