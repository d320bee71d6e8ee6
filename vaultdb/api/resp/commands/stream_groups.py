"""XGROUP and XINFO, which manage and describe the consumer groups of a stream."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from vaultdb.api.resp.arguments import Arguments, Options, parse_integer, shown
from vaultdb.api.resp.command import KeyCommand, KeyHandler, Subcommands
from vaultdb.api.resp.datatypes.access import paced
from vaultdb.api.resp.datatypes.stream import Group, Stream, format_id, parse_id, parse_position
from vaultdb.api.resp.replies import NO_SUCH_KEY, OK, CommandError, NoGroup, Reply, ReplyLimit, simple_string
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.btree.pages import LEAF_BYTES_MAX

_KEY_REQUIRED = (
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option"
    " to create an empty stream automatically."
)
_FULL_COUNT_DEFAULT = 10


def _stream(buffer: TxnBuffer, key: bytes, error_message: str = _KEY_REQUIRED) -> Stream:
    stream = Stream(buffer, key)
    if not stream.exists:
        raise CommandError(error_message)
    return stream


def _group(stream: Stream, name: bytes) -> Group:
    if (group := stream.group(name)) is None:
        raise NoGroup(f"NOGROUP No such consumer group '{shown(name)}' for key name '{shown(stream.key)}'")
    return group


def _wrong_options(command: str, subcommand: str) -> CommandError:
    return CommandError(f"ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {command} HELP.")


def _parse_options(subcommand: str, options: Options) -> tuple[bool, int | None]:
    """Parse MKSTREAM and ENTRIESREAD."""
    creates, entries_read = False, -1
    for option in options.names():
        if option == b"MKSTREAM" and subcommand == "CREATE":
            creates = True
        elif option != b"ENTRIESREAD" or not options:
            raise _wrong_options("XGROUP", subcommand)
        elif (entries_read := parse_integer(options.value())) < -1:
            raise CommandError("ERR value for ENTRIESREAD must be positive or -1")
    return creates, None if entries_read < 0 else entries_read


def _create(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, name, position, *options = arguments
    creates, entries_read = _parse_options("CREATE", Options(options))
    stream = Stream(buffer, key) if creates else _stream(buffer, key)
    last_id = stream.last_id if position == b"$" else parse_id(position)
    if stream.group(name):
        raise CommandError("BUSYGROUP Consumer Group name already exists")
    Group(stream, name, last_id, entries_read).save()
    return OK


def _setid(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, name, position, *options = arguments
    _, entries_read = _parse_options("SETID", Options(options))
    group = _group(_stream(buffer, key), name)
    group.last_id = group.stream.last_id if position == b"$" else parse_position(position)
    group.entries_read = entries_read
    group.save()
    return OK


def _destroy(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    if (group := _stream(buffer, arguments[0]).group(arguments[1])) is None:
        return 0
    group.destroy()
    group.stream.save()
    return 1


def _create_consumer(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, name, consumer = arguments
    group = _group(_stream(buffer, key), name)
    if group.has_consumer(consumer):
        return 0
    group.touch_consumer(consumer, buffer.wall_ms)
    group.save()
    return 1


def _delete_consumer(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, name, consumer = arguments
    group = _group(_stream(buffer, key), name)
    if not group.has_consumer(consumer):
        return 0
    count = group.delete_consumer(consumer)
    group.save()
    return count


def _all_groups(stream: Stream) -> Iterator[Group]:
    return (_group(stream, name) for name, _ in stream.groups.items())


def _progress(group: Group) -> dict[bytes, Reply]:
    return {b"last-delivered-id": format_id(group.last_id), b"entries-read": group.entries_read, b"lag": group.lag()}


def _info_groups(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    rows = (
        {b"name": one.name, b"consumers": one.count_consumers(), b"pending": one.count_pending(), **_progress(one)}
        for one in _all_groups(_stream(buffer, arguments[0], NO_SUCH_KEY))
    )
    return list(map(ReplyLimit().check, rows))


def _info_consumers(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    group = _group(_stream(buffer, arguments[0], NO_SUCH_KEY), arguments[1])
    rows = (
        {b"name": name, b"pending": group.count_pending(name), b"idle": max(0, buffer.wall_ms - seen_ms)}
        for name, seen_ms in paced(group.stream.owned.source, group.consumers())
    )
    return list(map(ReplyLimit().check, rows))


def _info_stream(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    stream = _stream(buffer, arguments[0], NO_SUCH_KEY)
    leaves = -(-stream.entries.root.size_bytes // LEAF_BYTES_MAX)  # an estimate; there is no radix tree
    info = {
        b"length": len(stream.entries),
        b"radix-tree-keys": leaves,
        b"radix-tree-nodes": leaves + 1,
        b"last-generated-id": format_id(stream.last_id),
        b"max-deleted-entry-id": format_id(stream.max_deleted_id),
        b"entries-added": stream.entries_added,
        b"recorded-first-entry-id": format_id(stream.first_id),
    }
    match [word.upper() for word in arguments[1:]]:
        case []:
            first, last = stream.read(count=1) + stream.read(count=1, reverse=True) or (None, None)
            return info | {b"groups": len(stream.groups), b"first-entry": first, b"last-entry": last}
        case [b"FULL"]:
            count = _FULL_COUNT_DEFAULT
        case [b"FULL", b"COUNT", text]:
            count = number if (number := parse_integer(text)) >= 0 else _FULL_COUNT_DEFAULT
        case _:
            raise _wrong_options("XINFO", "STREAM")
    limit = ReplyLimit()
    entries = list(map(limit.check, stream.entries_from(0, count=count)))
    return info | {b"entries": entries, b"groups": [_full_info(group, count, limit) for group in _all_groups(stream)]}


def _full_info(group: Group, count: int, limit: ReplyLimit) -> Reply:
    def pending(consumer: bytes | None) -> dict[bytes, Reply]:
        rows = [
            limit.check([format_id(entry_id), *(delivery if consumer is None else delivery[1:])])
            for entry_id, delivery in islice(group.pending(consumer), count or None)
        ]
        return {b"pel-count": group.count_pending(consumer), b"pending": rows}

    consumers = [
        limit.check({b"name": name, b"seen-time": seen_ms}) | pending(name)
        for name, seen_ms in paced(group.stream.owned.source, group.consumers())
    ]
    return limit.check({b"name": group.name, **_progress(group)}) | pending(None) | {b"consumers": consumers}


def _command(name: str, summary: str, handlers: dict[str, KeyHandler], *, writes: bool = False) -> KeyCommand:
    lines = [f"{name.upper()} <subcommand> [<arg> ...]. Subcommands are:", *handlers, "HELP"]
    subcommands = Subcommands(name, {"HELP": lambda _, __: list(map(simple_string, lines)), **handlers})
    return KeyCommand(name, summary, subcommands, group="stream", writes=writes, subcommands=subcommands)


COMMANDS = (
    _command("xgroup", "Manage consumer groups", {
        "CREATE key group id [MKSTREAM] [ENTRIESREAD count]": _create,
        "SETID key group id [ENTRIESREAD count]": _setid,
        "DESTROY key group": _destroy,
        "CREATECONSUMER key group consumer": _create_consumer,
        "DELCONSUMER key group consumer": _delete_consumer,
    }, writes=True),
    _command("xinfo", "Describe a stream, its groups or their consumers", {
        "STREAM key [FULL [COUNT count]]": _info_stream,
        "GROUPS key": _info_groups,
        "CONSUMERS key group": _info_consumers,
    }),
)  # fmt: skip
