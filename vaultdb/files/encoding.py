"""Which coding a text file has, and its lines.

A byte order mark decides; then UTF-16 by its zeros, then UTF-8, which other text is next to never by chance. What is
left is taken for Windows-1252. Detectors that know languages were measured on files of three lines and are worse there:
charset-normalizer takes four of six such files for another code page.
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
"""A value of the largest size has six times its bytes where JSON escapes all of them."""
FALLBACK = "windows-1252"
_IMPLAUSIBLE_WORD = re.compile(r"[^\W\d_][¡-©«-¶¸¹»-¿×÷ƒ†‡ˆ‰‹›˜™\ufffd]+[^\W\d_]|£[^\W\d_]{2}|\ufffd")
"""Signs within a word."""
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
    (b"\x1f\x8b", "this is compressed; unpack it first: gunzip -c FILE | vaultdb import -"),
    (b"%PDF", "this is a PDF document"),
)
ProgressCallback = Callable[[int], None]


class TextEncoding(NamedTuple):
    name: str
    guessed_from: str | None = None
    """A word that shows whether a guess is right."""


def detect(path: Path) -> TextEncoding:
    """Raises Unreadable for what is no text."""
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
    """UTF-16 without a mark: every other byte of most of its characters is zero."""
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
    """It stays UTF-8 then, and its faults are named line by line. Other text has hardly a byte that fits."""
    wrong = right = 0
    for found in re.findall(r"[^\x00-\x7f]", text.decode(errors="surrogateescape")):
        is_wrong = "\udc80" <= found <= "\udcff"
        wrong, right = wrong + is_wrong, right + (not is_wrong)
    return right >= wrong


def _fallback(text: bytes, at: int) -> TextEncoding:
    """Raises Unreadable if nobody writes so in the languages of Windows-1252."""
    word = _word(text, at)
    decoded = text[max(0, at - 30) : at + _SAMPLE_BYTES].decode(FALLBACK, errors="replace")
    words = re.findall(r"[^\s,;|\"]*[^\x00-\x7f][^\s,;|\"]*", decoded)
    letters = [character for character in "".join(words) if character.isalpha()]
    foreign = sum(not letter.isascii() for letter in letters)
    if odd := next(
        (one for one in words if _IMPLAUSIBLE_WORD.search(one)), word if foreign > max(2, len(letters) / 2) else None
    ):
        raise UnreadableFile(
            f"the text is not UTF-8, and as {FALLBACK} it would contain words such as {odd[:30]!r}; name its encoding"
            " with --encoding, such as cp1250, cp1251, gbk or shift_jis"
        )
    return TextEncoding(FALLBACK, word)


def _word(text: bytes, at: int) -> str:
    """Around the first character that decided."""
    decoded = text[max(0, at - 30) : at + 30].decode(FALLBACK, errors="replace")
    middle = min(at, 30)
    begin = end = middle
    while begin > 0 and decoded[begin - 1].isalnum():
        begin -= 1
    while end < len(decoded) and (end == middle or decoded[end].isalnum()):
        end += 1
    return decoded[begin:end]


def check_name(name: str) -> str:
    """The name, if Python knows the coding. Raises Unreadable."""
    try:
        "".encode(name)
        b"".decode(name)
    except LookupError as error:
        raise UnreadableFile(
            f"unknown encoding {name!r}; examples are utf-8, utf-16, windows-1252 and cp1250"
        ) from error
    return name


class ProgressFile(io.FileIO):
    """Tells how much of it was read."""

    advance: ProgressCallback | None = None

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        count = super().readinto(buffer) or 0
        if self.advance is not None and count:
            self.advance(count)
        return count


def lines(path: Path, coding: str, advance: ProgressCallback | None = None) -> Iterator[str]:
    """Each with its end as it is: \\n, \\r\\n or \\r. Bytes that the coding does not have become surrogates
    (`decoding_error`). Raises Unreadable for a line without an end.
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
    """Python cannot tell which bytes are wrong in these."""
    return codecs.lookup(coding).name.startswith(("utf-16", "utf-32"))


def decoding_error(text: str, coding: str) -> str | None:
    """A sentence about the first byte of `text` that is no character."""
    if text.isascii():
        return None
    if "\ufffd" in text and _is_wide(coding):
        return f"it contains an incomplete {coding} character"
    for character in text:
        if "\udc80" <= character <= "\udcff":
            return f"the byte {ord(character) - 0xDC00:#04x} is not valid in {coding}"
    return None
