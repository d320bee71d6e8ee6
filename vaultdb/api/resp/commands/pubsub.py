"""The pub/sub commands: PUBLISH, SUBSCRIBE and related ones. pubsub/broker.py delivers the messages."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from vaultdb.api.auth.rights import MESSAGE_PREFIX
from vaultdb.api.model.node import Node, write_all
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.command import KeyCommand, NodeCommand, NodeHandler, SessionCommand, SessionHandler, Subcommands
from vaultdb.api.resp.patterns import GlobPattern
from vaultdb.api.resp.pubsub.sentinel_channels import SWITCH_MASTER, check_publishable
from vaultdb.api.resp.replies import CommandError, EncodedReply, Reply, encode_push
from vaultdb.api.resp.session import RedisSession
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.errors import Forbidden, VaultError
from vaultdb.kv import commands

_CHANNELS_MAX = 10_000
"""The maximum number of channels and patterns that one connection can subscribe to."""


async def _publish(node: Node, session: RedisSession, arguments: Sequence[bytes]) -> Reply:
    """Publish a message, and return the number of its subscribers at this node. Raises CommandError, Rejected or
    Unknown.
    """
    channel, message = arguments
    check_publishable(channel)
    await session.subscriber.broker.wait_for_subscriptions()
    key = MESSAGE_PREFIX + channel
    for outcome in await write_all(node, [commands.put([(key, message)]), commands.delete([key])]):
        if isinstance(outcome, VaultError):
            raise outcome
    return len(session.subscriber.broker.matches(channel))


def _publish_in_transaction(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    channel, message = arguments
    check_publishable(channel)
    return buffer.publish(channel, message)


def _subscribe(name: str, *, are_patterns: bool) -> NodeHandler:
    async def handler(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
        subscriber = session.subscriber
        if subscriber.count + len(arguments) > _CHANNELS_MAX:
            raise CommandError(f"ERR a connection can subscribe to at most {_CHANNELS_MAX} channels and patterns")
        count = subscriber.count
        subscribed = {*subscriber.patterns} if are_patterns else {*subscriber.channels}
        await subscriber.subscribe(arguments, session.database, are_patterns=are_patterns)
        if SWITCH_MASTER in arguments:
            session.server.sentinel.start()
        replies = []
        for channel in arguments:
            count += channel not in subscribed
            subscribed.add(channel)
            replies.append(encode_push([name.encode(), channel, count], session.protocol))
        return EncodedReply(b"".join(replies))

    return handler


def _unsubscribe(name: str, *, are_patterns: bool) -> SessionHandler:
    def handler(session: RedisSession, arguments: Arguments) -> Reply:
        subscriber = session.subscriber
        subscribed = [*(subscriber.patterns if are_patterns else subscriber.channels)]
        replies = []
        names: list[bytes | None] = [*(arguments or subscribed)] or [None]
        for channel in names:
            if channel is not None:
                subscriber.unsubscribe(channel, is_pattern=are_patterns)
            replies.append(encode_push([name.encode(), channel, subscriber.count], session.protocol))
        if not subscriber.count:
            subscriber.unsubscribe_all()
        return EncodedReply(b"".join(replies))

    return handler


def _may_subscribe(session: RedisSession, channel: bytes) -> bool:
    try:
        return session.login is None or bool(session.login.check_channel(channel, is_pattern=False))
    except Forbidden:
        return False


def _channels(session: RedisSession, arguments: Arguments) -> Reply:
    pattern = GlobPattern(arguments[0] if arguments else b"*")
    channels = session.server.broker.channels()
    return [channel for channel in channels if pattern.matches(channel) and _may_subscribe(session, channel)]


def _numsub_reply(session: RedisSession, arguments: Arguments, channels: Counter[bytes]) -> Reply:
    counts = [channels[channel] if _may_subscribe(session, channel) else 0 for channel in arguments]
    return [part for pair in zip(arguments, counts, strict=True) for part in pair]


async def _pubsub(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    if arguments[0].upper() == b"NUMSUB":
        return _numsub_reply(session, arguments[1:], await session.server.subscriber_counts.count(arguments[1:]))
    return _PUBSUB(session, arguments)


_PUBSUB = Subcommands(
    "pubsub",
    {
        "CHANNELS [pattern]": _channels,
        "NUMSUB [channel+]": lambda session, names: _numsub_reply(session, names, session.server.broker.channels()),
        "NUMPAT": lambda session, _: len(session.server.broker.patterns()),
    },
)


COMMANDS = (
    NodeCommand.with_variant(_publish,
        in_transaction=KeyCommand("publish channel message", "Send a message to a channel's subscribers",
            _publish_in_transaction, group="pubsub", writes=True)),
    NodeCommand("subscribe channel+", "Subscribe to channels",
        _subscribe("subscribe", are_patterns=False), group="pubsub"),
    NodeCommand("psubscribe pattern+", "Subscribe to channels that match patterns",
        _subscribe("psubscribe", are_patterns=True), group="pubsub"),
    NodeCommand.with_variant(_pubsub,
        in_transaction=SessionCommand("pubsub", "Inspect channels", _PUBSUB, group="pubsub", subcommands=_PUBSUB)),
    SessionCommand("unsubscribe [channel+]", "Cancel subscriptions",
        _unsubscribe("unsubscribe", are_patterns=False), group="pubsub", runs_alone=True),
    SessionCommand("punsubscribe [pattern+]", "Cancel subscriptions",
        _unsubscribe("punsubscribe", are_patterns=True), group="pubsub", runs_alone=True),
)  # fmt: skip
