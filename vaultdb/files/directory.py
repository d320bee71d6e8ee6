"""A directory: the path of each file is its key, and its bytes are the value.

A key that cannot be a path as it stands has some characters in percent-encoding: `%` itself, a slash that would leave a
name empty or lead into what is a file already, NUL, and the dots of `.`, `..` and of what desktops leave behind. Only
names that are written in just this way are decoded again; `50%.txt` and `a%20b` from elsewhere are taken as they are.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

from vaultdb import limits
from vaultdb.errors import shown
from vaultdb.files import disk_space
from vaultdb.files.encoding import ProgressCallback
from vaultdb.files.records import ImportRecord, RecordError, UnreadableFile, make_record
from vaultdb.runtime import disks

DESKTOP_FILES = {".DS_Store", "Thumbs.db", "desktop.ini"}
"""Desktops leave these in every directory."""
PARTIAL_NAME = "%export-{}.partial"
"""An export into an existing directory works here. No key has such a file, because a percent sign is encoded."""
_ESCAPES = {name: name.replace(".", "%2E") for name in (".", "..", *DESKTOP_FILES)}
_ESCAPE = re.compile("%(25|2F|2E|00)")


def check_complete(top: Path) -> None:
    """Raises Unreadable if `top` has the temporary directory of an export."""
    for path in top.glob(PARTIAL_NAME.format("*")):
        raise UnreadableFile(
            f"{path.name} belongs to an export that is in progress or was killed, so files are missing"
        )


def files(top: Path) -> Iterator[Path]:
    """All but litter, in the order of their names. Raises OSError for a directory that cannot be read."""
    for entry in sorted(os.scandir(top), key=lambda entry: entry.name):
        if entry.is_dir():
            if entry.name == disks.LOST_AND_FOUND and os.path.ismount(top.resolve()):
                continue
            if entry.is_symlink():
                raise UnreadableFile(f"{entry.path} is a link to another directory; import that directory separately")
            yield from files(Path(entry.path))
        elif entry.name not in DESKTOP_FILES:
            yield Path(entry.path)


def read(top: Path, prefix: str = "", advance: ProgressCallback | None = None) -> Iterator[ImportRecord | RecordError]:
    check_complete(top)
    for path in files(top):
        place = path.relative_to(top).as_posix()
        if not path.is_file():
            yield RecordError(shown(place), "this is not a regular file")
        elif (size := path.stat().st_size) > limits.VALUE_BYTES_MAX:
            yield RecordError(shown(place), f"the file has {size:,} bytes; the maximum is {limits.VALUE_BYTES_MAX:,}")
        else:
            value = path.read_bytes()
            if advance is not None:
                advance(len(value))
            yield make_record(shown(place), prefix, key_of(place), value)


def key_of(path: str) -> str:
    """The key that `place_of` has made this path of, or the path itself."""
    if "%" in _ESCAPE.sub("", path):
        return path
    return _ESCAPE.sub(lambda found: chr(int(found[1], 16)), path)


def path_of(key: str) -> str:
    """The path of a key where no other key is in the way."""
    text = key.replace("%", "%25").replace("\0", "%00")
    names: list[str] = []
    for name in text.split("/"):
        if names and (not name or not names[-1]):
            names[-1] += f"%2F{name}"
        else:
            names.append(name)
    return "/".join(_ESCAPES.get(name, name) for name in names)


def write(top: Path, key: str, value: bytes) -> None:
    """Keys come in their order, so whatever is a file already was a key by itself. Raises Unreadable."""
    names = path_of(key).split("/")
    place = top
    for number, name in enumerate(names[:-1]):
        if (place / name).is_file():
            names[number:] = ["%2F".join(names[number:])]
            break
        place /= name
    path = place / names[-1]
    try:
        with disk_space.report_if_full(place):
            place.mkdir(parents=True, exist_ok=True)
            with path.open("xb") as stream:
                stream.write(value)
    except FileExistsError:
        raise UnreadableFile(
            f"{shown(key)} would have the same file name as another key; export JSON Lines instead"
        ) from None
    except OSError as error:
        raise UnreadableFile(
            f"{shown(key)} cannot be a file name: {error.strerror}; export JSON Lines instead"
        ) from error
