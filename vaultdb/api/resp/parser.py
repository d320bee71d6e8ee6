"""Bytes of a connection become requests: arrays of byte strings, or lines as people type them. Pure.

hiredis parses the arrays. It would believe any announced number of elements and make room for them at once, so headers
are checked before it sees them. It does not tell how many bytes a request had either, so these are counted afterwards:
where a request ends, a line may follow.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, MutableSequence

import hiredis

from vaultdb import limits

RespRequest = list[bytes]
"""The name of a command and its arguments; at least the name."""

_INCOMPLETE = object()
"""The parser needs more bytes."""
_NOT_A_REQUEST = "expected an array of bulk strings"
_ARRAY = b"*"
_NOT_INLINE = (_ARRAY, b"$", b"")
"""A line begins with anything but these: the first byte of an array, and that of a part of one."""
_NORMALIZE_HEADERS = bytes.maketrans(b"%~>|123456789", b"****000000000")
_LARGE_HEADER = b"*" + b"0" * (len(str(limits.REDIS_ARGUMENTS_MAX)) + 1)
"""Of an array, or of anything else that has elements, once such bytes are alike. It may stand anywhere: the parser does
not look at the two bytes that end a value.
"""
_PARTIAL_HEADER = re.compile(rb"[*$%~>|]-?[0-9]*\r?\Z")
_HEADER_BYTES_MAX = 16
"""One with more digits than that is refused by the parser itself."""
_PIECE_BYTES = 16_384
"""Behind a line the parser gets no more at a time: at the next line it forgets the rest, which it then gets again."""
_WORD = re.compile(
    rb"""\s*(?:"((?:[^"\\]|\\.)*)"(?=\s|$)|'((?:[^'\\]|\\'|\\(?!'))*)'(?=\s|$)|([^\s"']+)(?=\s|$))""", re.DOTALL
)
_ESCAPE = re.compile(rb"\\(x[0-9a-fA-F]{2}|.)", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


class RespProtocolError(Exception):
    """Nothing that follows on this connection can be understood. The sentence is one of Redis."""


class RespParser:
    """Of one connection."""

    def __init__(self) -> None:
        self._hiredis = hiredis.Reader(notEnoughData=_INCOMPLETE)
        self._unfinished_bytes = 0
        """Of an array that has begun; 0 where the next request begins."""
        self._partial = b""
        """The beginning of a line, or of a header, whose rest has not come yet."""

    @property
    def unfinished_bytes(self) -> int:
        """Of a request that has begun; 0: there is none."""
        return self._unfinished_bytes + len(self._partial)

    def feed(self, data: bytes, requests: MutableSequence[RespRequest]) -> None:
        """Append the requests that end in `data`. Raises RespProtocolError, behind those before the fault."""
        if self._partial:
            data, self._partial = self._partial + data, b""
        begin, piece_bytes = 0, len(data)
        while begin < len(data):
            if self._unfinished_bytes or data[begin : begin + 1] in _NOT_INLINE:
                taken = self._take_arrays(data[begin : begin + piece_bytes], requests)
                piece_bytes = _PIECE_BYTES
            else:
                taken = _take_inline(data, begin, requests)
            if not taken:
                self._partial = data[begin:]
                return
            begin += taken

    def _take_arrays(self, data: bytes, requests: MutableSequence[RespRequest]) -> int:
        """Returns how many bytes were taken. A line may follow them, or a header that is cut: its number must be seen
        whole. Within a value it does no harm to wait for the rest, since the value's end is still to come.
        """
        end = len(data)
        if data[-1] != 10 and (cut := _PARTIAL_HEADER.search(data, max(0, end - _HEADER_BYTES_MAX))) is not None:
            end = cut.start()
        normalized = data.translate(_NORMALIZE_HEADERS)
        begin, large = 0, normalized.find(_LARGE_HEADER, 0, end)
        while large >= 0:
            taken = self._parse(data[begin:large], requests)
            if taken < large - begin:
                return begin + taken
            if not self._hiredis.has_data():  # so it stands where a header stands, and not within a value
                limit = f"a command has at most {limits.REDIS_ARGUMENTS_MAX} arguments"
                raise RespProtocolError(f"invalid multibulk length: {limit}")
            begin, large = large, normalized.find(_LARGE_HEADER, large + 1, end)
        begin += self._parse(data[begin:end], requests)
        if self._unfinished_bytes > limits.REDIS_REQUEST_BYTES_MAX:
            raise RespProtocolError(f"a command has over {limits.REDIS_REQUEST_BYTES_MAX} bytes; that is the limit")
        return begin

    def _parse(self, data: bytes, requests: MutableSequence[RespRequest]) -> int:
        """Returns where a line begins, or the length of `data`."""
        end = -self._unfinished_bytes
        """Of the last request in `data`."""
        fault: Exception | None = None
        try:
            self._hiredis.feed(data)
            for request in iter(self._hiredis.gets, _INCOMPLETE):
                if request:
                    end += _size_bytes(request)
                    requests.append(request)
                elif request is None or type(request) is list:  # an empty array, which Redis passes over
                    end += len(b"*-1\r\n" if request is None else b"*0\r\n")
                else:
                    raise TypeError(_NOT_A_REQUEST)
        except (hiredis.ProtocolError, TypeError) as error:  # TypeError: also a map with a key that is none for Python
            fault = error
        if fault is None and (end < 0 or end == len(data) or data[end : end + 1] == _ARRAY):
            self._unfinished_bytes = len(data) - end
            return len(data)
        # The parser takes parts in other forms than `$` too, which no client sends: then `end` is mostly within a line.
        if end < 0 or data[end : end + 1] in _NOT_INLINE or (end and data[end - 1] != 10):
            raise RespProtocolError(_redis_message(str(fault or _NOT_A_REQUEST))) from fault
        self._hiredis = hiredis.Reader(notEnoughData=_INCOMPLETE)
        self._unfinished_bytes = 0
        return end


def _size_bytes(request: RespRequest) -> int:
    """The bytes that a request had as an array: the parser takes numbers in their shortest form only. Raises TypeError
    for anything else that the parser has found.
    """
    if type(request) is not list:
        raise TypeError(_NOT_A_REQUEST)
    size_bytes = 4 if len(request) < 10 else 3 + len(str(len(request)))
    for part in request:
        if type(part) is not bytes:
            raise TypeError(_NOT_A_REQUEST)
        size_bytes += _STRING_BYTES[len(part)] if len(part) < _TABULATED_LENGTHS else _string_bytes(len(part))
    return size_bytes


def _string_bytes(length: int) -> int:
    """Of a string such as `$3\r\nkey\r\n`."""
    return 5 + len(str(length)) + length


_TABULATED_LENGTHS = 1_024
_STRING_BYTES = [*map(_string_bytes, range(_TABULATED_LENGTHS))]
"""To reckon each anew would take as long as the parser does."""


def _take_inline(data: bytes, begin: int, requests: MutableSequence[RespRequest]) -> int:
    """Append the request of one line, if it is not empty. Returns the bytes of the line; 0 if its end has not come."""
    end = data.find(b"\n", begin)
    if (end if end >= 0 else len(data)) - begin > limits.REDIS_INLINE_BYTES_MAX:
        raise RespProtocolError(f"too big inline request: a line has at most {limits.REDIS_INLINE_BYTES_MAX} bytes")
    if end < 0:
        return 0
    if words := list(split_inline(data[begin:end])):
        requests.append(words)
    return end + 1 - begin


def split_inline(line: bytes) -> Iterator[bytes]:
    """The words of a line, which may be quoted as in a shell. Raises RespProtocolError."""
    if b'"' not in line and b"'" not in line:
        yield from line.split()
        return
    line = line.strip()
    begin = 0
    while begin < len(line):
        word = _WORD.match(line, begin)
        if word is None:
            raise RespProtocolError("unbalanced quotes in request")
        double, single, bare = word.groups()
        if double is not None:
            yield _ESCAPE.sub(_unescaped, double)
        else:
            yield single.replace(b"\\'", b"'") if single is not None else bare
        begin = word.end()


def _unescaped(escape: re.Match[bytes]) -> bytes:
    name = escape[1]
    return bytes([int(name[1:], 16)]) if len(name) > 1 else _ESCAPED.get(name, name)


def _redis_message(fault: str) -> str:
    """The fault in the words of Redis."""
    if "ulti-bulk length" in fault:
        return "invalid multibulk length"
    if "ulk string length" in fault:
        return "invalid bulk length"
    found = re.search(r'got "(.*)" as reply type', fault)
    return f"expected '$', got '{found[1]}'" if found else fault


# A GET that comes alone.

_SINGLE_GET_KEY_BYTES_MAX = 500
"""Longer keys are left to the parser."""
_END = b"\r\n"


def _single_get_headers() -> dict[int, tuple[bytes, int]]:
    found = {}
    for key_bytes in range(1, _SINGLE_GET_KEY_BYTES_MAX + 1):
        head = b"*2\r\n$3\r\nGET\r\n$%d\r\n" % key_bytes
        found[len(head) + key_bytes + len(_END)] = head, len(head)
    return found


_SINGLE_GET_HEADERS = _single_get_headers()
"""What is before the key in a GET of this length, and where the key begins."""


def single_get_key(data: bytes) -> bytes | None:
    """The key, if `data` is one GET, whole and with nothing behind it. None: the parser will tell. Most clients send
    one command and wait; parsed and planned like all others, one whose value is at hand would take the api process half
    as long again.
    """
    expected = _SINGLE_GET_HEADERS.get(len(data))
    if expected is None:
        return None
    head, begin = expected
    return data[begin:-2] if data.startswith(head) and data.endswith(_END) else None
