"""Rules about what a node's clients do."""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb.health.findings import Finding, Severity
from vaultdb.health.observations import ClusterObservation, NodeObservation

UNSUPPORTED_COMMANDS = "unsupported_commands"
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


RULES = (unsupported_commands,)
