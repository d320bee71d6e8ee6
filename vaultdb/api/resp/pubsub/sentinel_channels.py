"""The channels on which a Redis Sentinel announces events. They are local to each node, and only the node publishes on
them. A subscription therefore needs neither a quorum nor any right to keys.

The message on +switch-master is `name lost-host lost-port own-host own-port`. PUBSUB ignores connections that are
subscribed only to these channels.
"""

from __future__ import annotations

from vaultdb.api.resp.replies import CommandError

SWITCH_MASTER = b"+switch-master"
SENTINEL_CHANNELS = frozenset(
    (
        SWITCH_MASTER, b"+sdown", b"-sdown", b"+odown", b"-odown", b"+slave", b"+sentinel", b"+reboot",
        b"+slave-reconf-done", b"+replica-reconf-done",
        b"switch-master", b"[-+]sdown", b"[-+]odown",  # node-redis subscribes to these patterns
    )
)  # fmt: skip
"""The channels and patterns to which Sentinel clients subscribe. Only SWITCH_MASTER ever has messages."""


def check_publishable(channel: bytes) -> None:
    """Raise CommandError if clients may not publish on this channel."""
    if channel in SENTINEL_CHANNELS:
        raise CommandError(f"ERR the channel '{channel.decode()}' is reserved for Sentinel")
