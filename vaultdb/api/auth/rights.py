"""The rights of a token: to keys by prefix, and to cluster operations by name. This module does no I/O.

The right to write allows putting a value without learning anything about the key. It also allows appending to a tape (a
series of consecutively numbered keys under one prefix), which reveals only the new entry's number. Operations that
reveal something about a key, even only that it existed, also need the right to read it: deleting, incrementing and
comparing.
"""

from __future__ import annotations

from typing import NamedTuple

from vaultdb import limits
from vaultdb.errors import Forbidden, shown
from vaultdb.kv import commands, effects
from vaultdb.kv.commands import Command

MEMBERS, BACKUP, TOKENS, METRICS, JOIN = "members", "backup", "tokens", "metrics", "join"
ARCHIVE = "archive"
CLUSTER_RIGHTS = (MEMBERS, BACKUP, TOKENS, METRICS, JOIN, ARCHIVE)
"""The rights to cluster operations. MEMBERS allows changing the members, the leader and the format versions. BACKUP
allows taking a backup, which contains every key. TOKENS allows creating and revoking tokens. METRICS allows seeing the
state of the nodes. JOIN allows adding one member, once. ARCHIVE allows what the archiver does: taking backups,
reading the log and state hashes, holding its lease, and reporting its state.
"""

MESSAGE_PREFIX = limits.MESSAGE_PREFIX
"""The prefix that turns the name of a pub/sub channel into the key of its messages (api/resp/pubsub/broker.py). A token
has the same rights to that key as to a key named like the channel.
"""


def message_key(channel: bytes, number: int) -> bytes:
    """Return the key of a pub/sub message. `number` distinguishes the messages that one transaction sends on the same
    channel.
    """
    return MESSAGE_PREFIX + channel + (MESSAGE_PREFIX + b"%d" % number if number else b"")


def channel_of(key: bytes) -> bytes:
    """Return the channel of the pub/sub message that has this key."""
    return key[len(MESSAGE_PREFIX) :].partition(MESSAGE_PREFIX)[0]


class Rights(NamedTuple):
    """The rights of a token. `read`, `write` and `purge` list the key prefixes for which each action is allowed, and
    `may` names the allowed cluster operations.
    """

    read: tuple[bytes, ...] = ()
    """The prefixes of the keys that may be read. b"" allows every key."""
    write: tuple[bytes, ...] = ()
    may: frozenset[str] = frozenset()
    purge: tuple[bytes, ...] = ()
    """Prefixes of the keys whose history may be purged. The right "members" allows that for every key."""

    @property
    def reads_all(self) -> bool:
        return b"" in self.read

    def covers(self, other: Rights) -> bool:
        """Whether these rights include all of `other`."""
        return (
            all(prefix.startswith(self.read) for prefix in other.read)
            and all(prefix.startswith(self.write) for prefix in other.write)
            and all(map(self.may_purge, other.purge))
            and other.may <= (self.may | {JOIN} if MEMBERS in self.may else self.may)
        )

    def may_read(self, key: bytes) -> bool:
        return key.startswith(self.read) or _allows_internal_key(key, self.read)

    def may_write(self, key: bytes) -> bool:
        return key.startswith(self.write) or _allows_internal_key(key, self.write)

    def may_purge(self, key: bytes) -> bool:
        return MEMBERS in self.may or key.startswith(self.purge)

    # The following methods raise Forbidden, whether or not the keys exist.

    def check(self, name: str, *alternatives: str) -> None:
        """Check that the token has this right, which is one of CLUSTER_RIGHTS, or one of the alternatives."""
        if self.may.isdisjoint((name, *alternatives)):
            raise Forbidden(f'this token lacks the "{name}" right')

    def check_read(self, key: bytes) -> None:
        if not self.may_read(key):
            raise Forbidden(f"this token has no read access to {shown(key)}").naming(key=key.decode(errors="replace"))

    def check_write(self, key: bytes) -> None:
        if not self.may_write(key):
            raise Forbidden(f"this token has no write access to {shown(key)}").naming(key=key.decode(errors="replace"))

    def check_purge(self, key: bytes) -> None:
        if not self.may_purge(key):
            message = (
                f'this token is not allowed to purge {shown(key)}; that requires the "purge" right for this key,'
                f' or the "{MEMBERS}" right'
            )
            raise Forbidden(message).naming(key=key.decode(errors="replace"))

    def check_range(self, start: bytes, end: bytes, *, writes: bool = False) -> None:
        """Raise Forbidden unless the token may read, and with `writes` also write, the keys from `start` up to but not
        including `end`. An `end` of b"" means no end. A single one of the token's prefixes must cover the whole range.
        """
        for access, prefixes in (("read", self.read), ("write", self.write if writes else (b"",))):
            if not any(_prefix_contains(start, end, prefix) for prefix in prefixes):
                allowed = " or ".join(f"prefix={prefix.decode(errors='replace')}" for prefix in prefixes[:3])
                hint = f"; use a range that it can {access}, such as {allowed}" if allowed else ""
                raise Forbidden(f"this token has no {access} access to part of the requested range{hint}")

    def check_command(self, command: Command) -> None:
        """Check every key that a command names. Unknown commands are refused."""
        try:
            possible = effects.possible(command)
        except KeyError:
            raise Forbidden("the command was refused, because this node does not support it") from None
        for action, names in possible:
            if action.target == effects.RANGE:
                self.check_range(*names, writes=action.changes)
            elif action.target == effects.LIFETIME:
                # No right to a particular key is needed, because the ids are random and only their creator learns them.
                if not self.write:
                    raise Forbidden("leases and sessions require a token with write access")
            else:
                for key in names:  # `startswith` saves two calls for each ordinary key.
                    if action.changes and not key.startswith(self.write):
                        self.check_write(key)
                    # Publishing a message deletes its key, but needs only the right to write.
                    if action.reveals and not (
                        key.startswith(self.read) or (action.changes and key.startswith(MESSAGE_PREFIX))
                    ):
                        self.check_read(key)


ALL_RIGHTS = Rights((b"",), (b"",), frozenset(CLUSTER_RIGHTS))


def _allows_internal_key(key: bytes, prefixes: tuple[bytes, ...]) -> bool:
    """Return whether `key` is an internal key that a token with rights to `prefixes` may use. There are two kinds of
    such keys: the key of a pub/sub message whose channel begins with one of the prefixes, and the key through which
    exactly-once Redis commands store their replies.
    """
    return (
        key.startswith(MESSAGE_PREFIX) and key[len(MESSAGE_PREFIX) :].startswith(prefixes)
    ) or key == limits.ANSWER_KEY


def _prefix_contains(start: bytes, end: bytes, prefix: bytes) -> bool:
    if not prefix:
        return True
    last = commands.end_of_prefix(prefix)
    return start >= prefix and (not last or (end != b"" and end <= last))
