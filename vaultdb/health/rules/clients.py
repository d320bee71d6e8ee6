"""Rules about what a node's clients do."""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb.health.findings import Finding, Severity
from vaultdb.health.observations import ClusterObservation, NodeObservation

UNSUPPORTED_COMMANDS = "unsupported_commands"
_RECENT_MS = 600_000
_SHOWN_MAX = 5


def unsupported_commands(_: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    uses = [
        f"{one.command} from {one.client} ({'once' if one.count == 1 else f'{one.count:,} times'})"
        for one in (() if node.status is None else node.status.unsupported_commands)
        if one.age_ms < _RECENT_MS
    ]
    if uses:
        more = f" and {len(uses) - _SHOWN_MAX} more" if len(uses) > _SHOWN_MAX else ""
        yield Finding(
            code=UNSUPPORTED_COMMANDS,
            severity=Severity.WARNING,
            what=f"{node.name} has refused unsupported Redis commands",
            why=", ".join(uses[:_SHOWN_MAX]) + more,
            effect="a program that ignores error replies may be losing data",
            node=node.name,
            has_duration=False,
        )


RULES = (unsupported_commands,)
