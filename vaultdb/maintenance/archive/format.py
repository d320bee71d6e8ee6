"""The format of an archive. This module does no I/O.

    timelines/<timeline>/bases/<index>-<revision>-<time>                   a base backup's manifest, as JSON
    timelines/<timeline>/files/<sha256>.<part>                             up to 8 MiB of a file of a base backup
    timelines/<timeline>/log/<group>/<first>-<index>-<revision>-<time>     the log entries from <first> to <index>
    timelines/<timeline>/checks/<index>-<revision>-<time>                  the state hash of a successful restore check
    timelines/<timeline>/parent/<timeline>                                 names the timeline that this one came from

A *timeline* is the history of one cluster, from its creation or restore on. Its name is the time at which it began and
a random number, as in 20261220T103159Z-5d1f2a9c. Numbers are decimal, and padded so that names sort numerically. Times
are in milliseconds since 1970. <group> is <first> without its last four digits, which keeps directories small.

Objects are created atomically and never replaced. A manifest is created after all its files, so a base that is listed
is complete. Bases share the files that they have in common. Segments of the log may overlap, because two archivers can
both be active for a moment. They then agree, since they hold only committed entries.

A file is verified by the checksum in its name. Every other object begins with the line

    vaultdb-archive <version> <SHA-256 of the object's name, a newline and the body>

The body of a segment is a msgpack array with the payload of each entry, as storage receives it (Entries in
wire/ipc.py). The manifest is described in runtime/checkpoint.py.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from datetime import UTC, datetime
from typing import NamedTuple

from vaultdb import limits
from vaultdb.errors import CorruptData, WrongRelease
from vaultdb.runtime.checkpoint import ManifestFile

VERSION = 1
TIMELINES = "timelines"
BASES, FILES, LOG, CHECKS, PARENT = "bases", "files", "log", "checks", "parent"
PART_BYTES = 8 * limits.MIB
SEGMENT_ENTRIES_MAX = 10_000
"""The most entries in a segment. It bounds how far back a reader must list to find the segment with a given entry."""

_TIMELINE = re.compile(r"\d{8}T\d{6}Z-[0-9a-f]{8}")
_POSITION = r"(\d{20})-(\d{20})-(\d{15})"
_HEADER = re.compile(rb"vaultdb-archive (\d{1,9}) ([0-9a-f]{64})\n")


class Position(NamedTuple):
    """A point in a cluster's archived history: a log index, with its revision and time."""

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    revision: int
    time_ms: int


class Segment(NamedTuple):
    """Consecutive log entries, from `first_index` to `end.index`.

    The log up to `end.index` contains every revision up to `end.revision`, and every write that was acknowledged before
    `end.time_ms`. It may contain more: while an archiver catches up, its segments repeat the last revision and time
    that it knows.
    """

    first_index: int
    end: Position


def new_timeline_name(now_ms: int) -> str:
    return f"{datetime.fromtimestamp(now_ms // 1000, UTC):%Y%m%dT%H%M%SZ}-{secrets.token_hex(4)}"


def timeline_start_ms(name: str) -> int:
    return int(datetime.fromisoformat(name.partition("-")[0]).timestamp()) * 1000


def is_timeline_name(name: str) -> bool:
    return _TIMELINE.fullmatch(name) is not None


def position_name(position: Position) -> str:
    """Return the name, within its folder, of the base backup or restore check at this position."""
    return f"{position.index:020}-{position.revision:020}-{position.time_ms:015}"


def parse_position(name: str) -> Position | None:
    """Return the position of the base backup or restore check with this full name, or None if the name has another
    form.
    """
    found = re.fullmatch(_POSITION, name.rpartition("/")[2])
    return None if found is None else Position(*map(int, found.groups()))


def segment_prefix(first_index: int) -> str:
    """Return how the names of the segments that start at `first_index` begin, within their folder."""
    return f"{first_index // 10_000:016}/{first_index:020}"


def segment_name(segment: Segment) -> str:
    return f"{segment_prefix(segment.first_index)}-{position_name(segment.end)}"


def parse_segment(name: str) -> Segment | None:
    """Return the log segment with this full name, or None if the name has another form."""
    found = re.fullmatch(rf"(\d{{20}})-{_POSITION}", name.rpartition("/")[2])
    return None if found is None else Segment(int(found[1]), Position(*map(int, found.groups()[1:])))


def part_names(file: ManifestFile) -> list[str]:
    """Return the names of a file's parts within their folder. An empty file has none."""
    return [f"{file.sha256}.{part}" for part in range(-(-file.bytes // PART_BYTES))]


def encode(name: str, body: bytes) -> bytes:
    """Return the content of the object with this full name."""
    return b"vaultdb-archive %d %s\n%s" % (VERSION, _checksum(name, body), body)


def decode(name: str, content: bytes) -> bytes:
    """Return the body of an object. Raises CorruptData, or WrongRelease if it is in a newer format."""
    header = _HEADER.match(content)
    if header is not None and int(header[1]) > VERSION:
        raise WrongRelease(
            f"the archive file {name} has format {int(header[1])}, but this release supports only format {VERSION};"
            " use the release that wrote it"
        )
    if header is None or int(header[1]) != VERSION or header[2] != _checksum(name, body := content[header.end() :]):
        raise CorruptData(f"the archive file {name} is damaged: it does not match its checksum")
    return body


def _checksum(name: str, body: bytes) -> bytes:
    digest = hashlib.sha256(name.encode() + b"\n")
    digest.update(body)
    return digest.hexdigest().encode()
