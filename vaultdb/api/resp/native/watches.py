"""VAULT.WATCH and VAULT.UNWATCH, which deliver every change of a key range as a RESP3 push."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.watches import EncodeBody, WatchSpec, author_of, parse_progress_ms
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.native import grammar
from vaultdb.api.resp.native.errors import native_command
from vaultdb.api.resp.native.grammar import RANGE, RANGE_USAGE
from vaultdb.api.resp.replies import Reply, encode, encode_push, null_reply
from vaultdb.api.resp.session import RedisSession
from vaultdb.errors import BadRequest, shown
from vaultdb.kv.store import Author

ID_BYTES_MAX = 64
_PROTOCOL = 3
_NULL = null_reply(_PROTOCOL)
_FROM = b"FROM"
_WATCH: grammar.Options = {
    **RANGE,
    _FROM: grammar.revision,
    b"CONFLATE": None,
    b"KEYS": None,
    b"AUTHORS": None,
    b"PROGRESS": lambda name, text: parse_progress_ms(name, text.decode("latin-1")),
}


def _change_body(
    clock_ms: int, flat: list[bytes | None], keys_only: bool, _: Author | None, author: bytes = b""
) -> bytes:
    return _encode_changes([b":%d\r\n%b" % (clock_ms, author)], flat, keys_only)


def _encode_changes(parts: list[bytes], flat: list[bytes | None], keys_only: bool) -> bytes:
    """Append the encoded keys and values to `parts`, and join them."""
    for position, part in enumerate(flat):
        if part is None:
            parts.append(_NULL)
        elif keys_only and position % 2:
            parts.append(b"$0\r\n\r\n")
        else:
            parts.append(b"$%d\r\n%b\r\n" % (len(part), part))
    return b"".join(parts)


def _change_body_with_author(clock_ms: int, flat: list[bytes | None], keys_only: bool, by: Author | None) -> bytes:
    if by is None:
        return _change_body(clock_ms, flat, keys_only, by, _NULL + _NULL)
    author = b"".join([encode(text and text.encode(), _PROTOCOL) for text in author_of(by)])
    return _change_body(clock_ms, flat, keys_only, by, author)


class RespWatchEncoder:
    """Encodes the events of one watch as RESP3 pushes."""

    def __init__(self, id_: bytes, *, with_authors: bool) -> None:
        self._id = id_
        self._fields = 7 if with_authors else 5
        """The number of elements in a change event before its keys and values."""
        self.change_body: EncodeBody = _change_body_with_author if with_authors else _change_body
        self._change = b"$12\r\nvault.change\r\n$%d\r\n%b\r\n" % (len(id_), id_)

    def change_body_parts(
        self, clock_ms: int, parts: Iterable[list[bytes | None]], keys_only: bool, by: Author | None
    ) -> Iterator[bytes]:
        yield self.change_body(clock_ms, [], keys_only, by)
        for part in parts:
            yield _encode_changes([], part, keys_only)

    def change_head(self, revision: int, previous: int, from_revision: int | None = None, parts: int = 0) -> bytes:  # noqa: ARG002
        return b">%d\r\n%b:%d\r\n:%d\r\n" % (self._fields + parts, self._change, revision, previous)

    def progress(self, revision: int, previous: int) -> bytes:
        return encode_push([b"vault.progress", self._id, revision, previous], _PROTOCOL)

    def compacted(self, oldest_revision: int, reason: str) -> bytes:
        return self._end(b"compacted", reason, oldest_revision)

    def dropped(self, reason: str) -> bytes:
        return self._end(b"dropped", reason, 0)

    def _end(self, code: bytes, reason: str, revision: int) -> bytes:
        return encode_push([b"vault.end", self._id, code, reason.encode(), revision], _PROTOCOL)


async def _watch(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    id_, options = arguments[0], grammar.parse_options(arguments[1:], _WATCH)
    if session.protocol < _PROTOCOL:
        raise BadRequest(f"watches require RESP{_PROTOCOL} push messages; send HELLO {_PROTOCOL} first")
    if not 1 <= len(id_) <= ID_BYTES_MAX:
        raise BadRequest(f"the watch id must be 1 to {ID_BYTES_MAX} bytes long, not {len(id_)}")
    if id_ in session.watches:
        raise BadRequest(f"this connection already has a watch with the id {shown(id_)}")
    position = None
    if _FROM in options:
        if not options[_FROM]:
            raise BadRequest("the FROM revision must be at least 1, not 0")
        position = options[_FROM] - 1
    plan = WatchSpec(
        grammar.parse_range(options) or Range(),
        position,
        keys_only=b"KEYS" in options,
        conflate=b"CONFLATE" in options,
        progress_ms=options.get(b"PROGRESS"),
    )
    stream = await node.watch(plan, RespWatchEncoder(id_, with_authors=b"AUTHORS" in options))
    session.watches.begin(id_, stream)
    return stream.position


async def _unwatch(_: Node, session: RedisSession, arguments: Arguments) -> Reply:
    return int(await session.watches.end(arguments[0]))


COMMANDS = (
    native_command(f"watch id [{RANGE_USAGE}] [FROM revision] [CONFLATE] [KEYS] [AUTHORS] [PROGRESS ms]",
        "Push every change of a range", _watch),
    native_command("unwatch id", "End a watch", _unwatch),
)  # fmt: skip
