"""The directory format: the path of each file is a key, and its contents are the value.

If a key is not a valid path, some characters are percent-encoded: `%` itself, NUL, a slash that would make an empty
name or descend into an existing file, and the dots in `.`, `..` and the names in DESKTOP_FILES. Only paths that use
just these escapes are decoded on import, so foreign names such as `50%.txt` and `a%20b` are taken literally.

No key can therefore escape the directory. An import ignores DESKTOP_FILES and a volume's `lost+found`.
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
"""Files that desktop environments create in directories. An import skips them."""
PARTIAL_NAME = "%export-{}.partial"
"""The name of the temporary subdirectory that an export creates in an existing directory. No key can have this path,
because a percent sign in a key is written as %25.
"""
_ESCAPES = {name: name.replace(".", "%2E") for name in (".", "..", *DESKTOP_FILES)}
_ESCAPE = re.compile("%(25|2F|2E|00)")


def check_complete(top: Path) -> None:
    """Raise UnreadableFile if `top` contains the temporary directory of an unfinished export."""
    for path in top.glob(PARTIAL_NAME.format("*")):
        raise UnreadableFile(
            f"an export to this directory is in progress or was killed. Wait for it to finish, or delete {path}"
            " and export again"
        )


def files(top: Path) -> Iterator[Path]:
    """Yield all files below `top` except DESKTOP_FILES, sorted by name. Raises OSError for a directory that cannot be
    read.
    """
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
    """Return the key for a relative path. This reverses `path_of`, and leaves a path with other percent signs
    unchanged.
    """
    if "%" in _ESCAPE.sub("", path):
        return path
    return _ESCAPE.sub(lambda found: chr(int(found[1], 16)), path)


def path_of(key: str) -> str:
    """Return the relative path for a key, assuming that no other key's file is in the way."""
    text = key.replace("%", "%25").replace("\0", "%00")
    names: list[str] = []
    for name in text.split("/"):
        if names and (not name or not names[-1]):
            names[-1] += f"%2F{name}"
        else:
            names.append(name)
    return "/".join(_ESCAPES.get(name, name) for name in names)


def write(top: Path, key: str, value: bytes) -> None:
    """Write the file for one key. Keys must be written in sorted order, so that the file of `a` exists before `a/b` is
    placed. Raises UnreadableFile.
    """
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
            f"the key {shown(key)} would have the same file name as another key; export as JSON Lines instead"
        ) from None
    except OSError as error:
        raise UnreadableFile(
            f"the key {shown(key)} cannot be saved as a file: {error.strerror}; export as JSON Lines instead"
        ) from error
