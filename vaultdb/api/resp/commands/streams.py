"""Commands that add, list and remove the entries of a stream. See also the other modules named stream_*.py."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from vaultdb.api.resp.arguments import Arguments, Options, parse_integer
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.commands.newer_options import refuse_newer_option
from vaultdb.api.resp.datatypes.access import keys_to_change, paced_arguments
from vaultdb.api.resp.datatypes.stream import ID_MAX, SEQUENCES, Stream, format_id, id_key, parse_bound, parse_id
from vaultdb.api.resp.replies import NO_SUCH_KEY, NULL_ARRAY, OK, SYNTAX, CommandError, Reply, wrong_arity
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.btree.tree import Tree

_BLOCK_ENTRIES_MAX, _BLOCK_BYTES_MAX = 100, 4_096
"""With `~`, entries are removed in blocks of this size, as in Redis. Most XADDs then change only one leaf."""
_TRIM_LIMIT_DEFAULT = 100 * _BLOCK_ENTRIES_MAX


@dataclass(slots=True)
class _TrimOptions:
    """The options of XTRIM and XADD."""

    strategy: bytes = b""
    threshold: int = 0
    is_approximate: bool = False
    limit: int | None = None
    creates: bool = True

    def parse(self, words: Options, *, is_add: bool) -> None:
        """Consume words up to the first that is not an option."""
        while words:
            option = words[0].upper()
            if option in (b"MAXLEN", b"MINID") and len(words) > 1:
                self._parse_threshold(words)
            elif option == b"LIMIT" and len(words) > 1:
                words.popleft()
                self.limit = _not_negative("LIMIT", words.value())
            elif option == b"NOMKSTREAM" and is_add:
                words.popleft()
                self.creates = False
            else:
                refuse_newer_option("xtrim", option)
                break

    def _parse_threshold(self, words: Options) -> None:
        if self.strategy:
            raise CommandError(f"{SYNTAX}, MAXLEN and MINID options at the same time are not compatible")
        self.strategy = words.value().upper()
        if words[0] in (b"~", b"=") and len(words) > 1:
            self.is_approximate = words.value() == b"~"
        text = words.value()
        self.threshold = parse_id(text) if self.strategy == b"MINID" else _not_negative("MAXLEN", text)

    def check(self, *, is_add: bool) -> None:
        if self.limit and not self.strategy:
            raise CommandError(f"{SYNTAX}, LIMIT cannot be used without specifying a trimming strategy")
        if not is_add and not self.strategy:
            raise CommandError(f"{SYNTAX}, XTRIM must be called with a trimming strategy")
        if self.limit is not None and not self.is_approximate:
            raise CommandError(f"{SYNTAX}, LIMIT cannot be used without the special ~ option")

    def trim(self, entries: Tree) -> int:
        """Remove the oldest entries, and return their number."""
        length = len(entries)
        count = entries.rank(id_key(self.threshold)) if self.strategy == b"MINID" else max(0, length - self.threshold)
        if self.is_approximate:
            count = min(count, _TRIM_LIMIT_DEFAULT if self.limit is None else self.limit or count)
            if count < length:
                count -= count % max(1, min(_BLOCK_ENTRIES_MAX, _BLOCK_BYTES_MAX * length // entries.root.size_bytes))
        entries.remove(0, count)
        return count


def _not_negative(option: str, text: bytes) -> int:
    if (number := parse_integer(text)) < 0:
        raise CommandError(f"ERR The {option} argument must be >= 0.")
    return number


def _allowed_ids(text: bytes, now_ms: int) -> tuple[int, int]:
    """Return the lowest and the highest id that XADD may give an entry."""
    if text == b"*":
        return now_ms * SEQUENCES, ID_MAX
    if text.endswith(b"-*"):
        lowest = parse_id(text[:-1] + b"0")
        return lowest, lowest + SEQUENCES - 1
    entry_id = parse_id(text)
    return entry_id, entry_id


def _xadd(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    options, words = _TrimOptions(), Options(arguments[1:])
    options.parse(words, is_add=True)
    lowest, highest = _allowed_ids(words.value() if words else b"*", buffer.wall_ms)
    options.check(is_add=True)
    if not words or len(words) % 2:
        raise wrong_arity("xadd")
    if not highest:
        raise CommandError("ERR The ID specified in XADD must be greater than 0-0")
    stream = Stream(buffer, arguments[0])
    if not stream.exists and not options.creates:
        return None
    if stream.last_id == ID_MAX:
        raise CommandError("ERR The stream has exhausted the last possible ID, unable to add more items")
    if stream.last_id >= highest:
        raise CommandError("ERR The ID specified in XADD is equal or smaller than the target stream top item")
    stream.add(max(lowest, stream.last_id + 1), list(words))
    if options.strategy:
        options.trim(stream.entries)
    stream.save()
    return format_id(stream.last_id)


def _xtrim(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    options, words = _TrimOptions(), Options(arguments[1:])
    options.parse(words, is_add=False)
    if words:
        raise CommandError(SYNTAX)
    options.check(is_add=False)
    stream = Stream(buffer, arguments[0])
    if count := options.trim(stream.entries):
        stream.save()
    return count


def _xdel(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    stream = Stream(buffer, arguments[0])
    keys = [id_key(parse_id(text)) for text in paced_arguments(buffer, arguments[1:]) if stream.exists]
    if deleted := [key for key in keys_to_change(stream.entries, keys) if stream.entries.delete(key)]:
        stream.max_deleted_id = max(stream.max_deleted_id, int.from_bytes(max(deleted)))
        stream.save()
    return len(deleted)


def _xrange(buffer: TxnBuffer, arguments: Arguments, *, reverse: bool = False) -> Reply:
    low, high = arguments[2:0:-1] if reverse else arguments[1:3]
    first, last, count, options = parse_bound(low), parse_bound(high, is_end=True), None, Options(arguments[3:])
    for option in options.names():
        if option != b"COUNT":
            raise CommandError(SYNTAX)
        count = max(0, parse_integer(options.value()))
    stream = Stream(buffer, arguments[0])
    return NULL_ARRAY if count == 0 and stream.exists else stream.read(first, last, count or 0, reverse)


def _parse_xsetid(options: Options) -> tuple[int, int | None, int]:
    last_id, added, deleted_id = parse_id(options.value()), None, 0
    for option in options.names():
        if option == b"ENTRIESADDED":
            if (added := parse_integer(options.value())) < 0:
                raise CommandError("ERR entries_added must be positive")
        elif option == b"MAXDELETEDID":
            if (deleted_id := parse_id(options.value())) > last_id:
                raise CommandError("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
        else:
            raise CommandError(SYNTAX)
    return last_id, added, deleted_id


def _xsetid(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    last_id, added, deleted_id = _parse_xsetid(Options(arguments[1:]))
    stream = Stream(buffer, arguments[0])
    if not stream.exists:
        raise CommandError(NO_SUCH_KEY)
    if stream.entries and last_id < stream.id_at(len(stream.entries) - 1):
        raise CommandError("ERR The ID specified in XSETID is smaller than the target stream top item")
    if added is not None:
        if added < len(stream.entries):
            raise CommandError("ERR The entries_added specified in XSETID is smaller than the target stream length")
        stream.entries_added = added
    stream.last_id, stream.max_deleted_id = last_id, deleted_id or stream.max_deleted_id
    stream.save()
    return OK


_read = partial(KeyCommand, group="stream")
_write = partial(_read, writes=True)
_TRIM = "(MAXLEN | MINID) [= | ~] threshold [LIMIT count]"

COMMANDS = (
    _write(f"xadd key [NOMKSTREAM] [{_TRIM}] id (field value)+", "Append an entry", _xadd),
    _write(f"xtrim key {_TRIM}", "Remove the oldest entries", _xtrim),
    _write("xdel key id+", "Remove entries", _xdel),
    _write("xsetid key last-id [ENTRIESADDED count] [MAXDELETEDID id]", "Set the last id of a stream", _xsetid),
    _read("xlen key", "Count the entries", lambda buffer, arguments: len(Stream(buffer, arguments[0]).entries)),
    _read("xrange key first last [COUNT count]", "Get a range of entries", _xrange),
    _read("xrevrange key last first [COUNT count]", "Get a range of entries in reverse order",
        partial(_xrange, reverse=True)),
)  # fmt: skip
