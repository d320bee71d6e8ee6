"""Parses the bytes of a connection into requests: RESP arrays of bulk strings, or inline commands as people type them.

hiredis parses the arrays. It would allocate memory for any announced number of elements, so headers are checked before
it sees them. It also does not report how many bytes a request had, so these are counted afterwards, because an inline
command may follow where a request ends. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, MutableSequence

import hiredis

from vaultdb import limits

RespRequest = list[bytes]
"""The name of a command, followed by its arguments. Never empty."""

_INCOMPLETE = object()
"""The sentinel that hiredis returns when it needs more bytes."""
_NOT_A_REQUEST = "expected an array of bulk strings"
_ARRAY = b"*"
_NOT_INLINE = (_ARRAY, b"$", b"")
"""First bytes that do not begin an inline command: those of an array and of a bulk string, or none at all."""
_NORMALIZE_HEADERS = bytes.maketrans(b"%~>|123456789", b"****000000000")
_LARGE_HEADER = b"*" + b"0" * (len(str(limits.REDIS_ARGUMENTS_MAX)) + 1)
"""The header of a RESP array or other aggregate with too many elements, as it looks after translation by
_NORMALIZE_HEADERS. It is searched for at every position, not only after a line end, because hiredis does not check that
a value ends with CRLF.
"""
_PARTIAL_HEADER = re.compile(rb"[*$%~>|]-?[0-9]*\r?\Z")
_HEADER_BYTES_MAX = 16
"""The maximum length of a header. hiredis itself refuses longer ones."""
_PIECE_BYTES = 16_384
"""The maximum number of bytes fed to hiredis at once after an inline command. When hiredis meets another inline
command, the remaining bytes are discarded and must be fed again, and this limit bounds that repeated work.
"""
_WORD = re.compile(
    rb"""\s*(?:"((?:[^"\\]|\\.)*)"(?=\s|$)|'((?:[^'\\]|\\'|\\(?!'))*)'(?=\s|$)|([^\s"']+)(?=\s|$))""", re.DOTALL
)
_ESCAPE = re.compile(rb"\\(x[0-9a-fA-F]{2}|.)", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


class RespProtocolError(Exception):
    """The input is malformed, and nothing after it can be parsed. The message is the one that Redis uses."""


class RequestTooLarge(RespProtocolError):
    """A request that Redis would accept exceeds one of our limits."""


class RespParser:
    """The incremental request parser of one connection."""

    def __init__(self) -> None:
        self._hiredis = hiredis.Reader(notEnoughData=_INCOMPLETE)
        self._unfinished_bytes = 0
        """The number of bytes received so far of a RESP array that is still incomplete, or 0 between requests."""
        self._partial = b""
        """The beginning of an inline command or a header whose rest has not arrived yet."""

    @property
    def unfinished_bytes(self) -> int:
        """The number of bytes received of an incomplete request, or 0 if there is none."""
        return self._unfinished_bytes + len(self._partial)

    def feed(self, data: bytes, requests: MutableSequence[RespRequest]) -> None:
        """Append the requests that `data` completes to `requests`. Raises RespProtocolError for malformed input, after
        appending the requests before it.
        """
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
        """Parse RESP arrays from the start of `data`, and return the number of bytes consumed.

        Parsing stops at an inline command. It also stops at an incomplete header, because the length in a header can
        only be checked once all its digits have arrived. If those bytes are really part of a value, waiting does no
        harm, because the value is incomplete too.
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
            if not self._hiredis.has_data():  # so this is a real header, not part of a value
                limit = f"a command can have at most {limits.REDIS_ARGUMENTS_MAX} arguments"
                raise RequestTooLarge(f"invalid multibulk length: {limit}")
            begin, large = large, normalized.find(_LARGE_HEADER, large + 1, end)
        begin += self._parse(data[begin:end], requests)
        if self._unfinished_bytes > limits.REDIS_REQUEST_BYTES_MAX:
            raise RequestTooLarge(f"the command exceeds the limit of {limits.REDIS_REQUEST_BYTES_MAX} bytes")
        return begin

    def _parse(self, data: bytes, requests: MutableSequence[RespRequest]) -> int:
        """Feed `data` to hiredis. Return the offset at which an inline command begins, or else the length of `data`."""
        end = -self._unfinished_bytes
        """The offset in `data` at which the last complete request ends."""
        failure: Exception | None = None
        try:
            self._hiredis.feed(data)
            for request in iter(self._hiredis.gets, _INCOMPLETE):
                if request:
                    end += _size_bytes(request)
                    requests.append(request)
                elif request is None or type(request) is list:  # an empty array, which Redis ignores
                    end += len(b"*-1\r\n" if request is None else b"*0\r\n")
                else:
                    raise TypeError(_NOT_A_REQUEST)
        except (hiredis.ProtocolError, TypeError) as error:  # TypeError: also for a map with an unhashable key
            failure = error
        if failure is None and (end < 0 or end == len(data) or data[end : end + 1] == _ARRAY):
            self._unfinished_bytes = len(data) - end
            return len(data)
        # hiredis also accepts elements other than bulk strings, which no client sends. `end` is then usually in the
        # middle of a line.
        if end < 0 or data[end : end + 1] in _NOT_INLINE or (end and data[end - 1] != 10):
            raise RespProtocolError(_redis_message(str(failure or _NOT_A_REQUEST))) from failure
        self._hiredis = hiredis.Reader(notEnoughData=_INCOMPLETE)
        self._unfinished_bytes = 0
        return end


def _size_bytes(request: object) -> int:
    """Return the size that a request had on the wire. It is exact, because hiredis accepts numbers only in their
    shortest form. Raises TypeError unless `request` is a list of bytes.
    """
    if type(request) is not list:
        raise TypeError(_NOT_A_REQUEST)
    size_bytes = 4 if len(request) < 10 else 3 + len(str(len(request)))
    for part in request:
        if type(part) is not bytes:
            raise TypeError(_NOT_A_REQUEST)
        length = len(part)
        size_bytes += _STRING_BYTES[length] if length < _TABULATED_LENGTHS else _string_bytes(length)
    return size_bytes


def _string_bytes(length: int) -> int:
    """Return the wire size of a bulk string of this length, including its header and line end."""
    return 5 + len(str(length)) + length


_TABULATED_LENGTHS = 1_024
_STRING_BYTES = [*map(_string_bytes, range(_TABULATED_LENGTHS))]
"""Precomputed sizes of short bulk strings. Computing them each time would take as long as parsing."""


def _take_inline(data: bytes, begin: int, requests: MutableSequence[RespRequest]) -> int:
    """Append the inline command at `begin`, unless the line is empty. Return the length of the line, or 0 if it is
    incomplete.
    """
    end = data.find(b"\n", begin)
    if (end if end >= 0 else len(data)) - begin > limits.REDIS_INLINE_BYTES_MAX:
        raise RespProtocolError(
            f"too big inline request: a line can have at most {limits.REDIS_INLINE_BYTES_MAX} bytes"
        )
    if end < 0:
        return 0
    if words := list(split_inline(data[begin:end])):
        requests.append(words)
    return end + 1 - begin


def split_inline(line: bytes) -> Iterator[bytes]:
    """Split an inline command into words, which may be quoted as in a shell. Raises RespProtocolError."""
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


def _redis_message(message: str) -> str:
    """Translate an error message of hiredis to the one that Redis gives."""
    if "ulti-bulk length" in message:
        return "invalid multibulk length"
    if "ulk string length" in message:
        return "invalid bulk length"
    found = re.search(r'got "(.*)" as reply type', message)
    return f"expected '$', got '{found[1]}'" if found else message


# The fast path for GETs.

_GET_START = b"*2\r\n$3\r\nGET\r\n"
_GET_FORMATS = [b"", *(_GET_START + b"$%d\r\n%%b\r\n" % key_bytes for key_bytes in range(1, 501))]
"""The %-format of a GET for each length of its key. Empty keys and longer ones go through the parser."""
_SINGLE_GET_HEADS = {len(one) - 2 + key_bytes: one[:-4] for key_bytes, one in enumerate(_GET_FORMATS) if key_bytes}
"""Maps the total length of a GET to the bytes before its key."""
_GETS_BYTES_MAX = 8 * limits.KIB


def keys_of_gets(data: bytes) -> list[bytes] | None:
    """Return the keys if `data` consists of complete GETs and nothing else. Return None if it needs the parser.

    This takes a quarter of the parser's time, which would otherwise be the largest part of the cost of a cached read.
    """
    head = _SINGLE_GET_HEADS.get(len(data))
    if head is not None and data.startswith(head) and data.endswith(b"\r\n"):
        return [data[len(head) : -2]]
    if len(data) > _GETS_BYTES_MAX or not data.startswith(_GET_START):
        return None
    # This guess is wrong for other commands and for keys with line ends, so it is checked by encoding it again.
    keys = data.replace(_GET_START, b"").splitlines()[1::2]
    try:
        return keys if b"".join([_GET_FORMATS[len(key)] for key in keys]) % tuple(keys) == data else None
    except (IndexError, TypeError):  # a key is too long, or empty
        return None
