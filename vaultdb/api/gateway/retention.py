"""Lists and changes retention rules, and purges keys. Changes and purges are writes to internal keys, which every
storage process acts on (storage/db/retention.py, storage/db/purge.py).
"""

from __future__ import annotations

from vaultdb import limits
from vaultdb.api.model import admin_replies
from vaultdb.api.model.levels import LINEARIZABLE
from vaultdb.api.model.node import KeyAccess, read, update_internal_key, write
from vaultdb.api.model.results import Fields
from vaultdb.errors import ChangeRefused, NotFound, TooMany, shown
from vaultdb.kv import commands
from vaultdb.kv.encoding import retention
from vaultdb.kv.encoding.retention import PrefixRule
from vaultdb.versions import COMMANDS_WITH_COLLECTIONS, COMMANDS_WITH_RETENTION


async def list_rules(node: KeyAccess) -> admin_replies.Rules:
    found = (await read(node, (limits.RETENTION_KEY,), LINEARIZABLE)).result()
    return {"rules": [_document(rule) for rule in retention.decode_rules(found.value)]}


async def set_rule(node: KeyAccess, rule: PrefixRule) -> admin_replies.RuleSet:
    revision = await update_internal_key(node, limits.RETENTION_KEY, lambda value: _with_rule(value, rule))
    return {**_document(rule), "revision": revision}


async def delete_rule(node: KeyAccess, prefix: bytes) -> admin_replies.RuleRemoved:
    revision = await update_internal_key(node, limits.RETENTION_KEY, lambda value: _without_rule(value, prefix))
    return {"prefix": prefix.decode(errors="replace"), "revision": revision}


async def purge(node: KeyAccess, key: bytes, by: str) -> admin_replies.Purged:
    has_garbage = node.commands_in_use >= COMMANDS_WITH_COLLECTIONS
    while has_garbage:  # It may include the old elements of a collection under this key.
        has_garbage = (await write(node, commands.Collect(commands.COLLECT, key), by=by)).body
    revision = (await write(node, (commands.PUT, [limits.PURGE_KEY, key]), by=by)).revision
    return {"key": key.decode(errors="replace"), "revision": revision}


def check_supported(versions: Fields) -> None:
    if versions["in_use"]["commands"] < COMMANDS_WITH_RETENTION:
        raise ChangeRefused(
            "retention rules and purges are not available until the cluster is upgraded; run `vaultdb cluster upgrade`"
            " first"
        )


def _with_rule(value: bytes | None, rule: PrefixRule) -> bytes:
    rules = {one.prefix: one for one in retention.decode_rules(value)} | {rule.prefix: rule}
    if len(rules) > limits.RETENTION_RULES_MAX:
        raise TooMany(f"the limit of {limits.RETENTION_RULES_MAX} retention rules has been reached; remove one first")
    return retention.encode_rules(rules.values())


def _without_rule(value: bytes | None, prefix: bytes) -> bytes:
    rules = retention.decode_rules(value)
    rest = [rule for rule in rules if rule.prefix != prefix]
    if len(rest) == len(rules):
        raise NotFound(f"there is no retention rule for the prefix {shown(prefix)}")
    return retention.encode_rules(rest)


def _document(rule: PrefixRule) -> admin_replies.Rule:
    return {
        "prefix": rule.prefix.decode(errors="replace"),
        "age_ms": rule.age_ms or None,
        "count": rule.count or None,
    }
