"""Rules about what a node's clients do."""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb import limits
from vaultdb.health.findings import Finding, Severity
from vaultdb.health.observations import ClusterObservation, NodeObservation

UNSUPPORTED_COMMANDS = "unsupported_commands"
LARGE_HASH = "large_hash"
TABLE_FILLS = "table_fills"
TABLES = {
    "sessions": (limits.SESSIONS_MAX, "new clients cannot write; look for a program that opens many sessions"),
    "leases": (limits.LEASES_MAX, "no lease or lock can be created; look for a program that abandons leases"),
    "idempotency_keys": (
        limits.IDEMPOTENCY_KEYS_MAX,
        "keys are forgotten early, so a late retry may be executed again",
    ),
    "tokens": (limits.TOKENS_MAX, "no token can be created; revoke unused ones"),
    "roles": (limits.ROLES_MAX, "no role can be created; delete unused ones"),
    "retention_rules": (limits.RETENTION_RULES_MAX, "no rule can be added; remove unused ones"),
}
"""The limit of each cluster-wide table, and what happens when it is reached."""
_WARNING_SHARE = 0.8
_CRITICAL_SHARES = {"sessions": 0.95, "leases": 0.95}
_RECENT_MS = 600_000
_SHOWN_MAX = 5


def unsupported_commands(_: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    recent = [
        one for one in (() if node.status is None else node.status.unsupported_commands) if one.age_ms < _RECENT_MS
    ]
    uses = [
        f"{one.command} from {one.client} ({'once' if one.count == 1 else f'{one.count:,} times'}"
        + (f": {reason})" if (reason := one.limit or one.reason) else ")")
        for one in recent
    ]
    if uses:
        kinds = " and ".join(sorted({"oversized" if one.limit else "unsupported" for one in recent}))
        more = f" and {len(uses) - _SHOWN_MAX} more" if len(uses) > _SHOWN_MAX else ""
        yield Finding(
            code=UNSUPPORTED_COMMANDS,
            severity=Severity.WARNING,
            what=f"{node.name} has refused {kinds} Redis commands",
            why=", ".join(uses[:_SHOWN_MAX]) + more,
            effect="a program that ignores error replies may be losing data"
            + (", and one that repeats the request may be stuck" if "oversized" in kinds else ""),
            node=node.name,
            has_duration=False,
        )


def large_hash(_: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    if node.status is not None and (found := node.status.large_hash) is not None:
        yield Finding(
            code=LARGE_HASH,
            severity=Severity.WARNING,
            what=f"{node.name} often rewrites {f'the hash {found.key}' if found.key else 'a large hash'}",
            why=f"it is stored as JSON, so each change writes all of its {found.size_bytes // 1_000:,} kB",
            effect="writes are slow; if only Redis hash commands read your hashes, set `api.json_hash_bytes_max` to"
            " 8192 on all nodes, and restart them one at a time",
            node=node.name,
            has_duration=False,
        )


def tables(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report the tables that are nearly full, according to the node that has applied the most of the log."""
    for name, (limit, effect) in TABLES.items():
        known = [(one.applied_index or 0, one.tables[name]) for one in cluster.statuses.values() if name in one.tables]
        if known and (count := max(known)[1]) >= _WARNING_SHARE * limit:
            is_critical = name in _CRITICAL_SHARES and count >= _CRITICAL_SHARES[name] * limit
            yield Finding(
                code=TABLE_FILLS,
                severity=Severity.CRITICAL if is_critical else Severity.WARNING,
                what=f"The cluster has {count:,} of at most {limit:,} {name.replace('_', ' ')}",
                effect=f"at the limit, {effect}",
                part=name,
                witnesses=(cluster.name_of(min(cluster.statuses)),),
            )


RULES = (unsupported_commands, large_hash)
