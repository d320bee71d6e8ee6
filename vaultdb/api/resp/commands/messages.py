"""PUBLISH, SUBSCRIBE and their kin."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

from vaultdb.api.access.rights import MESSAGE
from vaultdb.api.node.node import Node, write_all
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.patterns import Pattern
from vaultdb.api.resp.replies import Raw, Refusal, Reply, pushed
from vaultdb.api.resp.session import Session
from vaultdb.api.resp.table import Ask, Command, Parts, Tell, command
from vaultdb.errors import Forbidden, VaultError
from vaultdb.kv import commands

_CHANNELS_MAX = 10_000
"""And patterns, of one connection."""


async def _publish(node: Node, session: Session, arguments: Sequence[bytes]) -> Reply:
    """The number of subscribers at this node. Raises Rejected or Unknown."""
    await session.subscriber.messages.joined()
    channel, message = arguments
    key = MESSAGE + channel
    for outcome in await write_all(node, [commands.put([(key, message)]), commands.delete([key])]):
        if isinstance(outcome, VaultError):
            raise outcome
    return len(session.subscriber.messages.who_wants(channel))


def _subscribe(name: str, *, are_patterns: bool) -> Ask:
    async def ask(_: Node, session: Session, arguments: Arguments) -> Reply:
        subscriber = session.subscriber
        if subscriber.count + len(arguments) > _CHANNELS_MAX:
            raise Refusal(f"ERR at most {_CHANNELS_MAX} channels and patterns")
        count = subscriber.count
        known = {*subscriber.patterns} if are_patterns else {*subscriber.channels}
        await subscriber.subscribe(arguments, session.database, are_patterns=are_patterns)
        replies = []
        for channel in arguments:
            count += channel not in known
            known.add(channel)
            replies.append(pushed([name.encode(), channel, count], session.protocol))
        return Raw(b"".join(replies))

    return ask


def _unsubscribe(name: str, *, are_patterns: bool) -> Tell:
    def tell(session: Session, arguments: Arguments) -> Reply:
        subscriber = session.subscriber
        chosen = [*(subscriber.patterns if are_patterns else subscriber.channels)]
        replies = []
        names: list[bytes | None] = [*(arguments or chosen)] or [None]
        for channel in names:
            if channel is not None:
                subscriber.unsubscribe(channel, is_pattern=are_patterns)
            replies.append(pushed([name.encode(), channel, subscriber.count], session.protocol))
        if not subscriber.count:
            subscriber.leave()
        return Raw(b"".join(replies))

    return tell


def _may_hear(session: Session, channel: bytes) -> bool:
    try:
        return session.login is None or bool(session.login.check_channel(channel, is_pattern=False))
    except Forbidden:
        return False


def _channels(session: Session, arguments: Arguments) -> Reply:
    pattern = Pattern(arguments[0] if arguments else b"*")
    channels, _ = session.server.messages.subscriptions()
    return [channel for channel in channels if pattern.matches(channel) and _may_hear(session, channel)]


def _counts(session: Session, arguments: Arguments, channels: Counter[bytes]) -> Reply:
    counts = [channels[channel] if _may_hear(session, channel) else 0 for channel in arguments]
    return [part for pair in zip(arguments, counts, strict=True) for part in pair]


async def _pubsub(_: Node, session: Session, arguments: Arguments) -> Reply:
    if arguments[0].upper() == b"NUMSUB":
        return _counts(session, arguments[1:], await session.server.census.count(arguments[1:]))
    return _PUBSUB(session, arguments)


_PUBSUB = Parts(
    "pubsub",
    {
        "CHANNELS [pattern]": _channels,
        "NUMSUB [channel+]": lambda session, names: _counts(session, names, session.server.messages.subscriptions()[0]),
        "NUMPAT": lambda session, _: len(session.server.messages.subscriptions()[1]),
    },
)


def _command(usage: str, summary: str, **ways: Any) -> Command:
    return command(usage, summary, group="pubsub", stands_alone="tell" in ways, **ways)


COMMANDS = (
    command("publish channel message", "Send a message to all who listen",
        group="pubsub", writes=True, act=lambda view, arguments: view.publish(*arguments), ask=_publish),
    _command("subscribe channel+", "Listen to channels", ask=_subscribe("subscribe", are_patterns=False)),
    _command("psubscribe pattern+", "Listen to channels that match", ask=_subscribe("psubscribe", are_patterns=True)),
    command("pubsub", "Who listens", group="pubsub", parts=_PUBSUB, tell=_PUBSUB, ask=_pubsub),
    _command("unsubscribe [channel+]", "Listen no more", tell=_unsubscribe("unsubscribe", are_patterns=False)),
    _command("punsubscribe [pattern+]", "Listen no more", tell=_unsubscribe("punsubscribe", are_patterns=True)),
)  # fmt: skip
