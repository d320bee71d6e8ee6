"""Detects the encoding of a text file, and reads its lines.

A byte order mark decides first. Then UTF-16 is recognized by its zero bytes, and UTF-8 by being valid, which other text
almost never is. Anything else is assumed to be Windows-1252. Statistical detectors did worse on files of three lines:
charset-normalizer chose the wrong code page for four of six.
"""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO, NamedTuple

from vaultdb import limits
from vaultdb.files.records import UnreadableFile

LINE_CHARACTERS_MAX = 16 * limits.MIB
"""The maximum length of a line. It allows for a value of maximum size, which grows sixfold if JSON escapes every
byte.
"""
FALLBACK = "windows-1252"
_IMPLAUSIBLE_WORD = re.compile(r"[^\W\d_][¡-©«-¶¸¹»-¿×÷ƒ†‡ˆ‰‹›˜™\ufffd]+[^\W\d_]|£[^\W\d_]{2}|\ufffd")
"""Matches symbols inside a word, which suggest that the text was decoded with the wrong code page."""
_SAMPLE_BYTES = 64 * limits.KIB
_BLOCK_BYTES = limits.MIB
_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # begins like the mark of UTF-16
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_BINARY_FORMATS = (
    (
        b"PK\x03\x04",
        "this is a ZIP archive or another kind of workbook; save the sheet as .xlsx or CSV first",
    ),
    (
        b"\xd0\xcf\x11\xe0",
        "this is an old or encrypted Excel workbook; save the sheet as .xlsx or CSV first",
    ),
    (b"\x1f\x8b", "this file is compressed; unpack it first: gunzip -c FILE | vaultdb import -"),
    (b"%PDF", "this is a PDF document, which cannot be imported"),
)
ProgressCallback = Callable[[int], None]


class TextEncoding(NamedTuple):
    name: str
    guessed_from: str | None = None
    """A decoded word from the file, which is shown so that the user can check a guessed encoding. None if the encoding
    is not a guess.
    """


def detect(path: Path) -> TextEncoding:
    """Detect the encoding of a file. Raises UnreadableFile if it is not text."""
    with path.open("rb") as stream:
        head = stream.read(_SAMPLE_BYTES)
        for magic, message in _BINARY_FORMATS:
            if head.startswith(magic):
                raise UnreadableFile(message)
        for mark, name in _BYTE_ORDER_MARKS:
            if head.startswith(mark):
                return TextEncoding(name)
        if wide := _detect_utf16(head):
            return TextEncoding(wide)
        stream.seek(0)
        return _detect_8_bit(stream)


def _detect_utf16(head: bytes) -> str | None:
    """Detect UTF-16 without a byte order mark, in which most even or most odd bytes are zero. Returns the encoding or
    None.
    """
    even, odd = head[0::2].count(0), head[1::2].count(0)
    pairs = len(head) // 2
    if pairs and max(even, odd) > pairs * 0.6 and min(even, odd) < pairs * 0.1:
        return "utf-16-le" if odd > even else "utf-16-be"
    return None


def _detect_8_bit(stream: BinaryIO) -> TextEncoding:
    decoder = codecs.getincrementaldecoder("utf-8")()
    has_utf8 = False
    while block := stream.read(_BLOCK_BYTES):
        try:
            has_utf8 |= not decoder.decode(block).isascii()
        except UnicodeDecodeError as error:
            return (
                TextEncoding("utf-8")
                if has_utf8 or _is_damaged_utf8(error.object)
                else _fallback(error.object, error.start)
            )
    unfinished = decoder.getstate()[0]
    return _fallback(unfinished, 0) if unfinished and not has_utf8 else TextEncoding("utf-8")


def _is_damaged_utf8(text: bytes) -> bool:
    """Return whether the text is UTF-8 with some invalid bytes, which are then reported line by line. Other encodings
    rarely contain valid UTF-8 sequences.
    """
    wrong = right = 0
    for found in re.findall(r"[^\x00-\x7f]", text.decode(errors="surrogateescape")):
        is_wrong = "\udc80" <= found <= "\udcff"
        wrong, right = wrong + is_wrong, right + (not is_wrong)
    return right >= wrong


def _fallback(text: bytes, at: int) -> TextEncoding:
    """Return Windows-1252 as the guess. Raises UnreadableFile if the decoded words are implausible in Western European
    languages.
    """
    word = _word(text, at)
    decoded = text[max(0, at - 30) : at + _SAMPLE_BYTES].decode(FALLBACK, errors="replace")
    words = re.findall(r"[^\s,;|\"]*[^\x00-\x7f][^\s,;|\"]*", decoded)
    letters = [character for character in "".join(words) if character.isalpha()]
    foreign = sum(not letter.isascii() for letter in letters)
    if odd := next(
        (one for one in words if _IMPLAUSIBLE_WORD.search(one)), word if foreign > max(2, len(letters) / 2) else None
    ):
        raise UnreadableFile(
            f"the text is not UTF-8, and looks garbled when read as {FALLBACK} ({odd[:30]!r}); specify its encoding"
            " with --encoding, such as cp1250, cp1251, gbk or shift_jis"
        )
    return TextEncoding(FALLBACK, word)


def _word(text: bytes, at: int) -> str:
    """Return the word around the byte offset `at`, decoded as Windows-1252."""
    decoded = text[max(0, at - 30) : at + 30].decode(FALLBACK, errors="replace")
    middle = min(at, 30)
    begin = end = middle
    while begin > 0 and decoded[begin - 1].isalnum():
        begin -= 1
    while end < len(decoded) and (end == middle or decoded[end].isalnum()):
        end += 1
    return decoded[begin:end]


def check_name(name: str) -> str:
    """Return `name` if Python knows this encoding. Raises UnreadableFile otherwise."""
    try:
        "".encode(name)
        b"".decode(name)
    except LookupError as error:
        raise UnreadableFile(
            f"unknown encoding {name!r}; examples are utf-8, utf-16, windows-1252 and cp1250"
        ) from error
    return name


class ProgressFile(io.FileIO):
    """A file that reports the number of bytes of each read to `advance`."""

    advance: ProgressCallback | None = None

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        count = super().readinto(buffer) or 0
        if self.advance is not None and count:
            self.advance(count)
        return count


def lines(path: Path, coding: str, advance: ProgressCallback | None = None) -> Iterator[str]:
    """Yield the lines of a file with their original line endings. Invalid bytes become surrogates, which
    `decoding_error` finds. Raises UnreadableFile if a line is too long.
    """
    raw = ProgressFile(path)
    raw.advance = advance
    with io.TextIOWrapper(
        io.BufferedReader(raw), encoding=coding, errors="replace" if _is_wide(coding) else "surrogateescape", newline=""
    ) as text:
        number = 1
        line = text.readline(LINE_CHARACTERS_MAX).removeprefix("\ufeff")
        while line:
            if len(line) >= LINE_CHARACTERS_MAX:
                raise UnreadableFile(
                    f"line {number} has more than {LINE_CHARACTERS_MAX:,} characters; is this a text file?"
                )
            yield line
            number += 1
            line = text.readline(LINE_CHARACTERS_MAX)


def _is_wide(coding: str) -> bool:
    """Return whether the encoding is UTF-16 or UTF-32, for which Python cannot preserve invalid bytes as surrogates."""
    return codecs.lookup(coding).name.startswith(("utf-16", "utf-32"))


def decoding_error(text: str, coding: str) -> str | None:
    """Return an error message about the first byte in `text` that could not be decoded, or None."""
    if text.isascii():
        return None
    if "\ufffd" in text and _is_wide(coding):
        return f"it contains an incomplete {coding} character"
    for character in text:
        if "\udc80" <= character <= "\udcff":
            return f"the byte {ord(character) - 0xDC00:#04x} is not valid in {coding}"
    return None
