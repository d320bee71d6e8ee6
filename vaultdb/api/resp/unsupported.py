"""Counts the requests that Redis would execute but VaultDB refuses, because it lacks the command or has a lower limit.
A program that ignores such an error loses data silently, and one that repeats the request makes no progress.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from vaultdb import limits
from vaultdb.api.load.clients import ConnectionLoad
from vaultdb.api.model.results import Fields
from vaultdb.api.resp.replies import EncodedReply, LimitReply, Reply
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
        self._recent: dict[tuple[str, str], tuple[int, int, str]] = {}
        """The count, the latest time and any exceeded limit of each command and client, the most recent last."""

    def observe(self, reply: Reply, load: ConnectionLoad, request: Sequence[bytes] = ()) -> None:
        """Count the refusal that a reply reports, if any. Scripts pass on nothing but encoded errors."""
        if isinstance(reply, LimitReply):
            self._add(request[0].upper().decode(errors="replace")[:32] if request else "a command", load, reply.reason)
        elif isinstance(reply, EncodedReply) and (found := _REFUSAL.match(reply)):
            name = b" ".join(filter(None, found.group(1, 3, 2))).upper().decode() or "a command in a script"
            if not _PROBE.match(name):
                self._add(name, load, "")

    def _add(self, name: str, load: ConnectionLoad, limit: str) -> None:
        client = load.client.token or " at ".join(filter(None, (load.client.name, load.client.address)))
        self.total += 1
        count, _, _ = self._recent.pop((name, client), (0, 0, ""))
        self._recent[name, client] = count + 1, monotonic_ns(), limit
        if len(self._recent) > limits.UNSUPPORTED_COMMANDS_MAX:
            del self._recent[next(iter(self._recent))]

    def status(self) -> list[Fields]:
        return [
            {"command": name, "client": client, "count": count, "age_ms": (monotonic_ns() - last_ns) // NS_PER_MS}
            | {"limit": limit}
            for (name, client), (count, last_ns, limit) in reversed(self._recent.items())
        ]
