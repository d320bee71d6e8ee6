"""The pub/sub commands: PUBLISH, SUBSCRIBE and related ones. pubsub/broker.py delivers the messages."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from vaultdb import limits
from vaultdb.api.auth.rights import MESSAGE_PREFIX
from vaultdb.api.model.node import Node, write_all
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.command import KeyCommand, NodeCommand, SessionCommand, Subcommands
from vaultdb.api.resp.datatypes.scanning import ScanPattern
from vaultdb.api.resp.key_listing import select_keys
from vaultdb.api.resp.login import NOTIFICATION_PREFIX
from vaultdb.api.resp.pubsub.broker import SHARD_SUFFIX, Subscriber
from vaultdb.api.resp.pubsub.sentinel_channels import SENTINEL_CHANNELS, SWITCH_MASTER, check_publishable
from vaultdb.api.resp.replies import EncodedReply, LimitExceeded, Reply, encode_push, wrong_arity
from vaultdb.api.resp.session import RedisSession
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.errors import Forbidden, Rejected, VaultError
from vaultdb.kv import commands

_CHANNELS_MAX = 10_000
"""The maximum number of channels and patterns that one connection can subscribe to."""
_CHANNEL, _PATTERN, _SHARD = "", "p", "s"
"""The kinds of subscription, by the letter with which their commands begin."""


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


def _for_shard(arguments: Arguments) -> Arguments:
    return [arguments[0] + SHARD_SUFFIX, arguments[1]]


def _suffix(kind: str) -> bytes:
    return SHARD_SUFFIX if kind == _SHARD else b""


def _subscriptions(subscriber: Subscriber, kind: str) -> dict[bytes, object]:
    return subscriber.patterns if kind == _PATTERN else subscriber.channels  # type: ignore[return-value]


def _count(subscriber: Subscriber, kind: str) -> int:
    """Return the number in a confirmation. Shard channels are counted separately."""
    return subscriber.shard_count if kind == _SHARD else subscriber.count - subscriber.shard_count


async def _subscribe(kind: str, node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    subscriber, names = session.subscriber, [argument + _suffix(kind) for argument in arguments]
    if subscriber.count + len(names) > _CHANNELS_MAX:
        raise LimitExceeded(f"ERR a connection can subscribe to at most {_CHANNELS_MAX} channels and patterns")
    if kind != _PATTERN and max(map(len, arguments)) > limits.KEY_BYTES_MAX:
        raise LimitExceeded(f"ERR the name of a channel exceeds the limit of {limits.KEY_BYTES_MAX} bytes")
    count, new = _count(subscriber, kind), {name for name in names if name not in _subscriptions(subscriber, kind)}
    node.reserve_reads(len(new - SENTINEL_CHANNELS))
    session.after_reply = subscriber.hold_messages()  # They must not overtake the confirmations.
    try:
        await subscriber.subscribe(names, session.database, are_patterns=kind == _PATTERN)
        if not SENTINEL_CHANNELS.issuperset(names):
            is_listener = any(name.startswith(NOTIFICATION_PREFIX) for name in names)
            await session.server.subscriber_counts.announce(is_listener=is_listener)
    except (Rejected, LimitExceeded):
        for name in new:
            subscriber.unsubscribe(name, is_pattern=kind == _PATTERN)
        if not subscriber.count:
            subscriber.unsubscribe_all()
        raise
    if SWITCH_MASTER in names:
        session.server.sentinel.start()
    replies = []
    for name, argument in zip(names, arguments, strict=True):
        count += name in new
        new.discard(name)
        replies.append(encode_push([f"{kind}subscribe".encode(), argument, count], session.protocol))
    return EncodedReply(b"".join(replies))


def _unsubscribe(kind: str, session: RedisSession, arguments: Arguments) -> Reply:
    subscriber, replies = session.subscriber, []
    names: list[bytes | None] = [*(arguments or _of_kind(kind, [*_subscriptions(subscriber, kind)]))] or [None]
    for name in names:
        if name is not None:
            subscriber.unsubscribe(name + _suffix(kind), is_pattern=kind == _PATTERN)
        replies.append(encode_push([f"{kind}unsubscribe".encode(), name, _count(subscriber, kind)], session.protocol))
    if not subscriber.count:
        subscriber.unsubscribe_all()
    return EncodedReply(b"".join(replies))


async def _unsubscribe_everywhere(kind: str, _: Node, session: RedisSession, arguments: Arguments) -> Reply:
    """Unsubscribe, and reply once no node counts the subscriptions. That cannot be ensured without a quorum."""
    is_counted = not SENTINEL_CHANNELS.issuperset(session.subscriber.channels)
    reply = _unsubscribe(kind, session, arguments)
    if is_counted:
        await session.server.subscriber_counts.flush()
    return reply


def _of_kind(kind: str, names: list[bytes]) -> list[bytes]:
    """Return the names of this kind, as clients know them."""
    if kind == _PATTERN:
        return names
    return [name.removesuffix(SHARD_SUFFIX) for name in names if name.endswith(SHARD_SUFFIX) == (kind == _SHARD)]


def _may_subscribe(session: RedisSession, channel: bytes) -> bool:
    try:
        return session.login is None or bool(session.login.check_channel(channel, is_pattern=False))
    except Forbidden:
        return False


async def _channels(kind: str, _: Node, session: RedisSession, arguments: Arguments) -> Reply:
    if len(arguments) > 1:
        raise wrong_arity("pubsub|shardchannels" if kind == _SHARD else "pubsub|channels")
    pattern = ScanPattern(arguments[0] if arguments else b"*")
    channels = await select_keys(pattern, _of_kind(kind, [*session.server.broker.channels()]))
    return [channel for channel in channels if _may_subscribe(session, channel)]


async def _numsub(kind: str, _: Node, session: RedisSession, arguments: Arguments) -> Reply:
    found = await session.server.subscriber_counts.count([name + _suffix(kind) for name in arguments])
    counts = [found[name + _suffix(kind)] if _may_subscribe(session, name) else 0 for name in arguments]
    return [part for pair in zip(arguments, counts, strict=True) for part in pair]


async def _numpat(_: Node, session: RedisSession, __: Arguments) -> Reply:
    return len(session.server.broker.patterns())


_PUBSUB = Subcommands(
    "pubsub",
    {
        "CHANNELS [pattern]": partial(_channels, _CHANNEL),
        "SHARDCHANNELS [pattern]": partial(_channels, _SHARD),
        "NUMSUB [channel+]": partial(_numsub, _CHANNEL),
        "SHARDNUMSUB [shardchannel+]": partial(_numsub, _SHARD),
        "NUMPAT": _numpat,
    },
)


def _subscription_commands(kind: str, argument: str, what: str) -> tuple[NodeCommand, NodeCommand]:
    usage, summary = f"{kind}unsubscribe [{argument}+]", f"Unsubscribe from {what}"
    at_once = SessionCommand(usage, summary, partial(_unsubscribe, kind), group="pubsub")
    return (
        NodeCommand(f"{kind}subscribe {argument}+", f"Subscribe to {what}", partial(_subscribe, kind), group="pubsub"),
        NodeCommand.with_variant(partial(_unsubscribe_everywhere, kind), in_transaction=at_once),
    )


COMMANDS = (
    NodeCommand.with_variant(_publish,
        in_transaction=KeyCommand("publish channel message", "Send a message to a channel's subscribers",
            _publish_in_transaction, group="pubsub", writes=True)),
    NodeCommand.with_variant(lambda node, session, arguments: _publish(node, session, _for_shard(arguments)),
        in_transaction=KeyCommand("spublish shardchannel message", "Send a message to a shard channel's subscribers",
            lambda buffer, arguments: buffer.publish(*_for_shard(arguments)), group="pubsub", writes=True)),
    *_subscription_commands(_CHANNEL, "channel", "channels"),
    *_subscription_commands(_PATTERN, "pattern", "channels that match patterns"),
    *_subscription_commands(_SHARD, "shardchannel", "shard channels"),
    NodeCommand("pubsub", "Inspect channels", _PUBSUB, group="pubsub", subcommands=_PUBSUB,
        runs_before_transaction=True),
)  # fmt: skip
