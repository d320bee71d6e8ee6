"""Explains and counts the requests that Redis would execute but VaultDB refuses, because it does not support them or
has a lower limit. A program that ignores such an error loses data silently, and one that repeats the request is stuck.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from vaultdb import limits
from vaultdb.api.load.clients import ConnectionLoad
from vaultdb.api.model.results import Fields
from vaultdb.api.resp.replies import CommandError, EncodedReply, Refusal, RefusalReply, Reply, Unsupported
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

_NAME = re.compile(r"[A-Z._-]{1,32}( [A-Z_-]{1,32})?")
"""Matches only what looks like the name of a command, so that a pasted token is never reported."""
_PROBE = re.compile(r"(CLIENT(?! (UN)?PAUSE)|CLUSTER|COMMAND|LATENCY|SENTINEL|VAULT)\b|FT\._LIST|(\w+ )?HELP$")
"""The commands with which libraries and consoles find out what a server supports."""
_EXPLANATIONS = {
    r"GEO\w+": "VaultDB has no geospatial indexes",
    r"PF\w+": "VaultDB has no HyperLogLogs; count with a set",
    r"SORT(_RO)?": "VaultDB does not support SORT; use a sorted set, or sort in the client",
    r"LCS": "VaultDB does not support LCS; compare the values in the client",
    r"DUMP|RESTORE|MIGRATE": "VaultDB does not support Redis' dump format; use COPY, or `vaultdb export` and `import`",
    r"HP?(EXPIRE\w*|TTL)|HPERSIST|H[GS]ETEX": "the fields of a hash cannot expire; use a key for each field",
    r"FUNCTION|FCALL(_RO)?": "VaultDB has no functions; use EVAL",
    r"CLIENT (TRACKING\w*|CACHING|GETREDIR)": "VaultDB has no client tracking; turn off client-side caching",
    r"MOVE": "VaultDB does not support MOVE; use COPY with DB, and then DEL",
    r"(BG|LAST)?SAVE|BGREWRITEAOF": "every write is on disk already; use `vaultdb backup` for a snapshot",
    r"ACL (?!HELP)\w+": "VaultDB has tokens instead of users; use `vaultdb token`",
}
NEVER_IN_SCRIPTS = frozenset(
    (
        "acl", "auth", "client", "config", "discard", "eval", "eval_ro", "evalsha", "evalsha_ro", "exec", "hello",
        "latency", "module", "monitor", "multi", "psubscribe", "punsubscribe", "quit", "reset", "role", "script",
        "sentinel", "ssubscribe", "subscribe", "sunsubscribe", "unsubscribe", "unwatch", "wait", "waitaof", "watch",
    )
)  # fmt: skip
"""The commands that Redis refuses in scripts too."""


def unknown_command(name: bytes, message: str) -> CommandError:
    """Return the error for an unknown command or subcommand. `message` is Redis' text, which clients recognize."""
    text = name[:80].upper().decode(errors="replace")
    reason = next((reason for pattern, reason in _EXPLANATIONS.items() if re.fullmatch(pattern, text)), "")
    message += f"{'' if message.endswith(' ') else ' '}({reason})" if reason else ""
    if _NAME.fullmatch(text) and not _PROBE.match(text):
        return Unsupported(message, Refusal(text, reason or "VaultDB does not have this command"))
    return CommandError(message)


class UnsupportedCommands:
    def __init__(self) -> None:
        self.total = 0
        self._recent: dict[tuple[str, str], tuple[int, int, Refusal]] = {}
        """The count, the latest time and the latest refusal of each command and client, the most recent last."""

    def observe(self, replies: list[Reply], requests: Iterable[Sequence[bytes]], load: ConnectionLoad) -> None:
        """Count the refusals among the replies to `requests`, and make them plain replies, so that they count once."""
        for position, (reply, request) in enumerate(zip(replies, requests, strict=False)):
            if type(reply) is RefusalReply:
                replies[position] = EncodedReply(reply)
                for refusal in [one for one in reply.refusals if one.reason]:
                    self.add(refusal, load, request[0].upper().decode(errors="replace") if request else "")

    def add(self, refusal: Refusal, load: ConnectionLoad, default_name: str = "") -> None:
        name = refusal.command or default_name or "a command"
        client = load.client.token or " at ".join(filter(None, (load.client.name, load.client.address)))
        self.total += 1
        count, _, _ = self._recent.pop((name, client), (0, 0, refusal))
        self._recent[name, client] = count + 1, monotonic_ns(), refusal
        if len(self._recent) > limits.UNSUPPORTED_COMMANDS_MAX:
            del self._recent[next(iter(self._recent))]

    def status(self) -> list[Fields]:
        return [
            {"command": name, "client": client, "count": count, "age_ms": (monotonic_ns() - last_ns) // NS_PER_MS}
            | {"limit": reason if is_limit else "", "reason": "" if is_limit else reason}
            for (name, client), (count, last_ns, (_, reason, is_limit)) in reversed(self._recent.items())
        ]
