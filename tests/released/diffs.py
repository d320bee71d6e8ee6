"""Stores a recorded file as its differences from the same file of the previous release.

`NAME.diff` stands for the file `NAME`. It is a unified diff without context. Its first line names the file that it
applies to, and its second line has the SHA-256 of the result, which is checked whenever the file is read.
"""

from __future__ import annotations

import difflib
import hashlib
import re
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

_HUNK = re.compile(rb"@@ -(\d+)(?:,(\d+))? ")


def exists(path: Path) -> bool:
    return path.exists() or _diff_path(path).exists()


def read(path: Path) -> bytes:
    """Return the content of a file, whether it is stored whole or as a diff. Raise ValueError for a wrong checksum."""
    if path.exists():
        return path.read_bytes()
    source, target, *changes = _diff_path(path).read_bytes().splitlines(keepends=True)
    base = path.parents[1] / source.split()[1].decode()
    content = _patched(read(base), changes)
    if _checksum(content) != target.split()[2]:
        raise ValueError(f"{_diff_path(path)} has a wrong checksum: it or {base} was edited without being unpacked")
    return content


def unpack(versions: Sequence[Path]) -> None:
    """Store each version of a file whole."""
    for path in versions:
        path.write_bytes(read(path))
        _diff_path(path).unlink(missing_ok=True)


def pack(versions: Sequence[Path]) -> None:
    """Store the first version of a file whole, and each further one as its differences from the one before it."""
    unpack(versions)
    for path in versions:
        if not read(path).endswith(b"\n"):
            raise ValueError(f"{path} must end with a newline")
    for base, path in pairwise(versions):
        content = read(path)
        old, new = (text.splitlines(keepends=True) for text in (read(base), content))
        header = b"--- %s\n+++ %s\t%s\n" % (_name(base), _name(path), _checksum(content))
        changes = [*difflib.diff_bytes(difflib.unified_diff, old, new, n=0)][2:]
        _diff_path(path).write_bytes(b"".join([header, *changes]))
        path.unlink()


def _patched(base: bytes, changes: list[bytes]) -> bytes:
    old, position = base.splitlines(keepends=True), 0
    new: list[bytes] = []
    for line in changes:
        if hunk := _HUNK.match(line):
            removed = int(hunk[2] or 1)
            start = int(hunk[1]) - bool(removed)  # A hunk that removes nothing names the line before it.
            new += old[position:start]
            position = start + removed
        elif line.startswith(b"+"):
            new.append(line[1:])
    return b"".join(new + old[position:])


def _diff_path(path: Path) -> Path:
    return path.with_name(f"{path.name}.diff")


def _name(path: Path) -> bytes:
    return f"{path.parent.name}/{path.name}".encode()


def _checksum(content: bytes) -> bytes:
    return f"sha256:{hashlib.sha256(content).hexdigest()}".encode()
