"""Counts the commands that VaultDB lacks, because a program that ignores their error replies loses data silently."""

from __future__ import annotations

import re

from vaultdb import limits
from vaultdb.api.load.clients import ConnectionLoad
from vaultdb.api.model.results import Fields
from vaultdb.api.resp.replies import EncodedReply, Reply
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

_REFUSAL = re.compile(
    rb"-ERR (?:unknown command '([A-Za-z._-]{1,32})',"
    rb"|unknown subcommand '([A-Za-z_-]{1,32})'\. Try ([A-Z]+) HELP"
    rb"|Unknown command called from script)"
)
"""Matches only what looks like the name of a command, so that a pasted token is never reported."""
_PROBE = re.compile(r"(CLIENT|CLUSTER|COMMAND|LATENCY|SENTINEL|VAULT)\b|FT\._LIST|(\w+ )?HELP$")
"""The commands with which libraries and consoles find out what a server supports."""


class UnsupportedCommands:
    def __init__(self) -> None:
        self.total = 0
        self._recent: dict[tuple[str, str], tuple[int, int]] = {}
        """The count and the latest time for each command and client, the most recent last."""

    def observe(self, reply: Reply, load: ConnectionLoad) -> None:
        """Count the unsupported command that a reply reports, if any. Scripts pass on nothing but encoded errors."""
        if isinstance(reply, EncodedReply) and (found := _REFUSAL.match(reply)):
            name = b" ".join(filter(None, found.group(1, 3, 2))).upper().decode() or "a command in a script"
            if not _PROBE.match(name):
                client = load.client
                self._add(name, client.token or " at ".join(filter(None, (client.name, client.address))))

    def _add(self, name: str, client: str) -> None:
        self.total += 1
        count, _ = self._recent.pop((name, client), (0, 0))
        self._recent[name, client] = count + 1, monotonic_ns()
        if len(self._recent) > limits.UNSUPPORTED_COMMANDS_MAX:
            del self._recent[next(iter(self._recent))]

    def status(self) -> list[Fields]:
        return [
            {"command": name, "client": client, "count": count, "age_ms": (monotonic_ns() - last_ns) // NS_PER_MS}
            for (name, client), (count, last_ns) in reversed(self._recent.items())
        ]
