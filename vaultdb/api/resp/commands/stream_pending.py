"""Commands for a group's pending entries, which were delivered to a consumer and have not been acknowledged."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from vaultdb.api.resp.arguments import Arguments, Options, parse_at_least, parse_integer, shown
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.datatypes.access import paced, paced_arguments
from vaultdb.api.resp.datatypes.stream import Delivery, Group, Stream, format_id, open_group, parse_bound, parse_id
from vaultdb.api.resp.replies import NULL_ARRAY, SYNTAX, CommandError, Reply, ReplyLimit
from vaultdb.api.resp.txn.buffer import TxnBuffer

_AUTOCLAIM_COUNT_DEFAULT, _AUTOCLAIM_COUNT_MAX = 100, 2**59 - 1
_EXAMINED_PER_CLAIM = 10


def _xack(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    if (group := Stream(buffer, arguments[0]).group(arguments[1])) is None:
        return 0
    if count := sum([group.acknowledge(parse_id(text)) for text in arguments[2:]]):
        group.save()
    return count


def _pending_summary(group: Group) -> Reply:
    if not (total := group.count_pending()):
        return [0, None, None, NULL_ARRAY]
    (first, _), (last, _) = next(group.pending()), next(group.pending(reverse=True))
    consumers = paced(group.stream.owned.source, group.consumers())
    owners = [[name, b"%d" % count] for name, _ in consumers if (count := group.count_pending(name))]
    return [total, format_id(first), format_id(last), owners]


def _xpending(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, name, *words = arguments
    if not words:
        return _pending_summary(open_group(buffer, key, name))
    idle_ms_min, limit = 0, ReplyLimit()
    if 3 <= len(words) <= 6 and words[0].upper() == b"IDLE":
        idle_ms_min, words = parse_integer(words[1]), words[2:]
    if not 3 <= len(words) <= 6:
        raise CommandError(SYNTAX)
    count, first, last = parse_integer(words[2]), parse_bound(words[0]), parse_bound(words[1], is_end=True)
    pending = open_group(buffer, key, name).pending(words[3] if len(words) > 3 else None, first, last)
    rows = (
        limit.check([format_id(entry_id), delivery.consumer, idle_ms, delivery.attempts])
        for entry_id, delivery in pending
        if (idle_ms := max(0, buffer.wall_ms - delivery.time_ms)) >= idle_ms_min
    )
    return list(islice(rows, max(0, count)))


@dataclass(slots=True)
class _Claim:
    """The options and results of XCLAIM or XAUTOCLAIM."""

    consumer: bytes
    now_ms: int
    idle_ms_min: int
    time_ms: int = -1
    attempts: int = -1
    last_id: int = 0
    is_forced: bool = False
    only_ids: bool = False
    claimed: list[Reply] = field(default_factory=list)
    deleted: list[bytes] = field(default_factory=list)
    limit: ReplyLimit = field(default_factory=ReplyLimit)

    def parse_options(self, options: Options) -> None:
        while options:
            word = options.value()
            option = word.upper()
            if option == b"FORCE":
                self.is_forced = True
            elif option == b"JUSTID":
                self.only_ids = True
            elif option == b"LASTID" and options:
                self.last_id = parse_id(options.value())
            elif option in (b"IDLE", b"TIME", b"RETRYCOUNT") and options:
                number = parse_integer(options.value(), f"ERR Invalid {option.decode()} option argument for XCLAIM")
                if option == b"RETRYCOUNT":
                    self.attempts = number
                else:
                    self.time_ms = number if option == b"TIME" else self.now_ms - number
            else:
                raise CommandError(f"ERR Unrecognized XCLAIM option '{shown(word)}'")

    def examine(self, group: Group, entry_id: int, old: Delivery | None) -> None:
        """Claim an entry if it has been idle for long enough, or forget it if it is no longer in the stream."""
        fields, text = group.stream.fields(entry_id), format_id(entry_id)
        if fields is None:
            if group.acknowledge(entry_id):
                self.deleted.append(self.limit.check(text))
        elif self.is_forced if old is None else max(0, self.now_ms - old.time_ms) >= self.idle_ms_min:
            attempts = self.attempts if self.attempts >= 0 else (old.attempts if old else 1) + (not self.only_ids)
            time_ms = self.time_ms if 0 <= self.time_ms <= self.now_ms else self.now_ms
            group.deliver(entry_id, Delivery(self.consumer, time_ms, attempts))
            self.claimed.append(self.limit.check(text if self.only_ids else [text, fields]))

    def save(self, group: Group) -> None:
        if self.claimed:
            group.touch_consumer(self.consumer, self.now_ms)
        if self.claimed or self.deleted or self.last_id > group.last_id:
            group.last_id = max(group.last_id, self.last_id)
            group.save()


def _xclaim(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, name, consumer, idle, *words = arguments
    group, ids = open_group(buffer, key, name), []
    claim = _Claim(consumer, buffer.wall_ms, parse_integer(idle, "ERR Invalid min-idle-time argument for XCLAIM"))
    for word in paced_arguments(buffer, words):
        try:
            ids.append(parse_id(word))
        except CommandError:
            break
    claim.parse_options(Options(words[len(ids) :]))
    for entry_id in paced_arguments(buffer, ids):
        claim.examine(group, entry_id, group.delivery(entry_id))
    claim.save(group)
    return claim.claimed


def _xautoclaim(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, name, consumer, idle, start, *words = arguments
    claim = _Claim(consumer, buffer.wall_ms, parse_integer(idle, "ERR Invalid min-idle-time argument for XAUTOCLAIM"))
    first, count, options = parse_bound(start), _AUTOCLAIM_COUNT_DEFAULT, Options(words)
    for option in options.names():
        if option == b"JUSTID":
            claim.only_ids = True
        elif option != b"COUNT":
            raise CommandError(SYNTAX)
        elif (count := parse_at_least(options.value(), 1, "ERR COUNT must be > 0")) > _AUTOCLAIM_COUNT_MAX:
            raise CommandError("ERR COUNT must be > 0")
    group, cursor = open_group(buffer, key, name), 0
    for examined, (entry_id, delivery) in enumerate(group.pending(None, first)):
        if examined == count * _EXAMINED_PER_CLAIM or len(claim.claimed) + len(claim.deleted) == count:
            cursor = entry_id
            break
        claim.examine(group, entry_id, delivery)
    claim.save(group)
    return [format_id(cursor), claim.claimed, claim.deleted]


_read = partial(KeyCommand, group="stream")
_write = partial(_read, writes=True)

COMMANDS = (
    _write("xack key group id+", "Acknowledge entries", _xack),
    _read("xpending key group [[IDLE min-idle-time] first last count [consumer]]", "List pending entries", _xpending),
    _write("xclaim key group consumer min-idle-time id+ [IDLE milliseconds] [TIME unix-time-milliseconds]"
        " [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]", "Give pending entries to another consumer", _xclaim),
    _write("xautoclaim key group consumer min-idle-time first [COUNT count] [JUSTID]",
        "Find idle entries, and give them to another consumer", _xautoclaim),
)  # fmt: skip
