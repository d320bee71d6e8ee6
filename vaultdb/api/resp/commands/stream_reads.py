"""XREAD and XREADGROUP, which read new entries from several streams and can wait for them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import islice

from vaultdb.api.resp.arguments import Arguments, Options, check_timeout_ms, parse_integer
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.commands.newer_options import refuse_newer_option
from vaultdb.api.resp.datatypes.access import paced_arguments
from vaultdb.api.resp.datatypes.stream import Delivery, Group, Stream, format_id, open_group, parse_id
from vaultdb.api.resp.replies import NULL_ARRAY, SYNTAX, Blocked, CommandError, Reply, ReplyLimit, StreamsReply
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.api.resp.txn.pages import check_change

_ONLY_IN_GROUPS = "ERR The {} option is only supported by XREADGROUP. You called XREAD instead."
_UNBALANCED = "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified."
_NEW_WITHOUT_GROUP = (
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
)
_LAST_IN_GROUP = (
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by"
    " specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
)


class _Request:
    """The parsed arguments of either command."""

    def __init__(self, arguments: Arguments, now_ms: int, *, in_group: bool) -> None:
        self.count, self.needs_ack, self.consumer = 0, True, b""
        self.timeout_ms: int | None = None
        self.group: bytes | None = None
        options = Options(arguments)
        while (option := options.value().upper()) != b"STREAMS" or not options:
            if option == b"COUNT":
                self.count = max(0, parse_integer(options.value()))
            elif option == b"BLOCK":
                timeout_ms = parse_integer(options.value(), "ERR timeout is not an integer or out of range")
                self.timeout_ms = check_timeout_ms(timeout_ms, now_ms)
            elif option == b"GROUP":
                self.group, self.consumer = options.value(), options.value()
            elif option == b"NOACK":
                self.needs_ack = False
            else:
                if in_group:
                    refuse_newer_option("xreadgroup", option)
                raise CommandError(SYNTAX)
            if option in (b"GROUP", b"NOACK") and not in_group:
                raise CommandError(_ONLY_IN_GROUPS.format(option.decode()))
        if len(options) % 2:
            raise CommandError(_UNBALANCED)
        rest = list(options)
        self.keys, self.ids = rest[: len(rest) // 2], rest[len(rest) // 2 :]

    def nothing_found(self, arguments: Arguments | None = None) -> Reply:
        if self.timeout_ms is None:
            return NULL_ARRAY
        audience = self.group if arguments is None else tuple(arguments[-2 * len(self.keys) :])
        return Blocked(self.keys, self.timeout_ms, arguments=arguments, audience=audience)


def _find_keys(arguments: Arguments) -> list[bytes]:
    with suppress(CommandError):
        return _Request(arguments, 0, in_group=True).keys
    return []


def _xread(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    request, reply, positions = _Request(arguments, buffer.wall_ms, in_group=False), StreamsReply(), []
    limit = ReplyLimit()
    for key, text in zip(paced_arguments(buffer, request.keys), request.ids, strict=True):
        stream = Stream(buffer, key)
        if text == b">":
            raise CommandError(_NEW_WITHOUT_GROUP)
        after = stream.last_id if text == b"$" else parse_id(text)
        positions.append(format_id(after))
        if entries := list(map(limit.check, stream.entries_from(after + 1, count=request.count))):
            reply += key, entries
    return reply or request.nothing_found(arguments[: -len(positions)] + positions)


def _xreadgroup(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    request, reply, limit = _Request(arguments, buffer.wall_ms, in_group=True), StreamsReply(), ReplyLimit()
    if request.group is None:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    changed: dict[bytes, Group] = {}
    changed_bytes = unread = 0
    for key, text in zip(paced_arguments(buffer, request.keys), request.ids, strict=True):
        group = changed.get(key) or open_group(buffer, key, request.group, " in XREADGROUP with GROUP option")
        if text == b"$":
            raise CommandError(_LAST_IN_GROUP)
        changed_bytes -= group.stream.unstored_bytes if key in changed else 0
        if text == b">":
            entries = list(map(limit.check, _deliver_new(group, request, buffer.wall_ms)))
            unread = max(unread, group.unread if request.timeout_ms is not None and entries else 0)
        else:
            entries = list(map(limit.check, _deliver_again(group, request, buffer.wall_ms, parse_id(text))))
        if entries or text != b">":
            reply += key, entries
        # A consumer that finds nothing must not write, or waiting consumers would wake each other for ever.
        if entries or (text != b">" and not group.has_consumer(request.consumer)):
            group.touch_consumer(request.consumer, buffer.wall_ms)
            changed[key] = group
        if key in changed:
            changed_bytes += group.stream.unstored_bytes
            check_change(changed_bytes)  # The buffer sees no change until all streams have been read.
    for group in paced_arguments(buffer, [*changed.values()]):
        group.save()
    reply.further_readers = -(-unread // (request.count or 1))
    return reply or request.nothing_found()


def _deliver_new(group: Group, request: _Request, now_ms: int) -> Iterator[Reply]:
    for entry in group.stream.entries_from(group.last_id + 1, count=request.count):
        group.advance(parse_id(entry[0]))
        if request.needs_ack:
            group.deliver(group.last_id, Delivery(request.consumer, now_ms, 1))
        yield entry


def _deliver_again(group: Group, request: _Request, now_ms: int, after: int) -> Iterator[Reply]:
    for entry_id, delivery in islice(group.pending(request.consumer, after + 1), request.count or None):
        if fields := group.stream.fields(entry_id):
            group.deliver(entry_id, Delivery(request.consumer, now_ms, delivery.attempts + 1))
        yield [format_id(entry_id), fields or NULL_ARRAY]


_command = partial(KeyCommand, group="stream", blocks=True, find_keys=_find_keys)

COMMANDS = (
    _command("xread [COUNT count] [BLOCK milliseconds] STREAMS key+ id+", "Get new entries, or wait for them",
        _xread),
    _command("xreadgroup GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key+ id+",
        "Deliver entries to a consumer of a group, or wait for them", _xreadgroup, writes=True),
)  # fmt: skip
