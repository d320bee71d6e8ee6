"""The format of checkpoints and backups: a directory of plain files, described by `manifest.json`.

    {"format": 1, "cluster": "local", "node": 3, "index": 4711, "revision": 4000, "clock_ms": 1790000000000,
    "files": [{"name": "000012.sst", "bytes": 1048576, "sha256": "<64 hex digits>"}, ...],
    "cluster_id": "<32 hex digits>", "created": "2026-01-02T03:04:05Z",
    "version": "0.2.0"}

Only backups have the last three fields. `index`, `revision` and `clock_ms` are the log index, revision and log time of
the state. `files` lists everything in the directory except the manifest. The manifest is written last, so a directory
that has one is complete.
"""

from __future__ import annotations

import dataclasses
import hashlib
import json
import os
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.errors import CorruptData
from vaultdb.runtime.disks import names_in
from vaultdb.runtime.disks import sync_directory as sync_directory
from vaultdb.runtime.failpoints import reach

FORMAT_VERSION = 1
MANIFEST_NAME = "manifest.json"
FILES_MAX = 50_000
_MANIFEST_BYTES_MAX = limits.MESSAGE_BYTES_MAX // 2
_CHUNK_BYTES = limits.MIB
_PLAIN_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]*(\.[A-Za-z0-9_-]+)*")
_NAME_BYTES_MAX = 128
_SHA256 = re.compile(r"[0-9a-f]{64}")


class ManifestFile(NamedTuple):
    name: str
    bytes: int
    sha256: str
    """The file's checksum, in hexadecimal."""


@dataclass(frozen=True, kw_only=True)
class Manifest:
    """Lists the files of a checkpoint, and the cluster, node and log position that it was taken from."""

    cluster: str
    node: int
    index: int
    revision: int
    clock_ms: int
    files: tuple[ManifestFile, ...] = ()
    cluster_id: str = ""
    created: str = ""
    version: str = ""
    """The release of VaultDB that made the backup."""

    @property
    def total_bytes(self) -> int:
        return sum(file.bytes for file in self.files)

    def document(self) -> dict[str, Any]:
        """Return the manifest as a JSON document, which `parse` can read."""
        document = {"format": FORMAT_VERSION} | dataclasses.asdict(self)
        document["files"] = [file._asdict() for file in self.files]
        return {field: value for field, value in document.items() if value != "" or field not in _OPTIONAL}


_OPTIONAL = ("cluster_id", "created", "version")
_TYPES: dict[str, type] = {
    "cluster": str, "node": int, "index": int, "revision": int, "clock_ms": int, "files": list, "cluster_id": str,
    "created": str, "version": str,
}  # fmt: skip


def is_plain_name(name: str) -> bool:
    """Return whether `name` is safe as the name of a file or checkpoint: it has no separator, no leading or trailing
    dot, and nothing that a shell expands.
    """
    return len(name) <= _NAME_BYTES_MAX and _PLAIN_NAME.fullmatch(name) is not None


def seal(directory: Path, manifest: Manifest, *, on_bytes: Callable[[int], None] | None = None) -> Manifest:
    """Hash and sync every file of `directory`, then write and return a copy of `manifest` that lists them.

    This reads all files, mostly without holding the GIL. `on_bytes` is called with the size of each chunk read. Raises
    OSError.
    """
    files = []
    for path in sorted(directory.iterdir()):
        if path.name != MANIFEST_NAME:
            size_bytes, sha256 = _hash_file(path, on_bytes, is_synced=True)
            files.append(ManifestFile(path.name, size_bytes, sha256))
    reach("checkpoint.hashed")
    sealed = dataclasses.replace(manifest, files=tuple(files))
    write(directory, sealed)
    return sealed


def write(directory: Path, manifest: Manifest) -> None:
    """Durably write or replace the manifest in `directory`. Raises OSError."""
    write_durably(directory / MANIFEST_NAME, json.dumps(manifest.document(), indent=1))
    reach("checkpoint.sealed")


def load(directory: Path) -> Manifest:
    """Read the manifest of `directory`. Raises CorruptData if it is missing or invalid, and OSError."""
    path = directory / MANIFEST_NAME
    try:
        with path.open("rb") as file:
            text = file.read(_MANIFEST_BYTES_MAX + 1)
    except FileNotFoundError as error:
        raise CorruptData(f"{directory} has no {MANIFEST_NAME}, so it is not a complete backup or snapshot") from error
    if len(text) > _MANIFEST_BYTES_MAX:
        raise CorruptData(f"{path} is larger than the limit of {_MANIFEST_BYTES_MAX // limits.MIB} MiB for a manifest")
    try:
        return parse(json.loads(text))
    except (ValueError, RecursionError) as error:
        raise CorruptData(f"{path} is damaged: it is not valid JSON") from error
    except CorruptData as error:
        raise CorruptData(f"cannot load {path}: {error}") from error


def parse(document: object) -> Manifest:
    """Validate an untrusted JSON document and return it as a manifest. Raises CorruptData with the reason."""
    if not isinstance(document, dict):
        raise CorruptData("the manifest must be a JSON object")
    fields = dict(document)
    version = fields.pop("format", None)
    if version is None:
        raise CorruptData("the manifest has no format version")
    if version != FORMAT_VERSION:
        raise CorruptData(
            f"the manifest has format {version!r}, but this release supports only format {FORMAT_VERSION}"
        )
    missing = _TYPES.keys() - fields.keys() - set(_OPTIONAL)
    unknown = fields.keys() - _TYPES.keys()
    if missing:
        raise CorruptData(f"the manifest is missing required fields: {', '.join(map(repr, sorted(missing)))}")
    if unknown:
        raise CorruptData(f"the manifest has unknown fields: {', '.join(sorted(map(repr, unknown)))}")
    for field, value in fields.items():
        if type(value) is not _TYPES[field] or (isinstance(value, int) and not 0 <= value < 1 << 63):
            raise CorruptData(f'the field "{field}" in the manifest has the invalid value {value!r:.60}')
    files = tuple(_parse_file(entry) for entry in fields.pop("files"))
    if len(files) > FILES_MAX:
        raise CorruptData(f"the manifest lists {len(files)} files; the limit is {FILES_MAX}")
    if len({file.name for file in files}) < len(files):
        raise CorruptData("the manifest lists the same file twice")
    return Manifest(files=files, **fields)


def verify(directory: Path, manifest: Manifest, on_bytes: Callable[[int], None] | None = None) -> None:
    """Compare every file of `directory` with the manifest.

    `on_bytes` is called with the size of each chunk read. Raises CorruptData, which lists each damaged, missing or
    extra file, and OSError.
    """
    present = names_in(directory) - {MANIFEST_NAME}
    faults = []
    for file in manifest.files:
        if file.name not in present:
            faults.append(f"{file.name} is missing")
            continue
        size_bytes, sha256 = _hash_file(directory / file.name, on_bytes)
        if size_bytes != file.bytes:
            faults.append(f"{file.name} has {size_bytes} bytes instead of {file.bytes}")
        elif sha256 != file.sha256:
            faults.append(f"{file.name} is damaged: its checksum does not match the manifest")
    faults += [f"{name} is not in the manifest" for name in sorted(present - {file.name for file in manifest.files})]
    if faults:
        raise CorruptData(f"{directory}: " + "; ".join(faults))


def write_durably(path: Path, text: str) -> None:
    """Replace the file atomically and durably: a crash leaves either the old or the new content. Raises OSError."""
    temporary = path.with_name(path.name + ".new")
    with temporary.open("w", encoding="utf-8") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    temporary.rename(path)
    sync_directory(path.parent)


def _parse_file(entry: object) -> ManifestFile:
    match entry:
        case {"name": str(name), "bytes": int(size_bytes), "sha256": str(sha256), **others} if not others:
            if (
                is_plain_name(name)
                and name != MANIFEST_NAME
                and 0 <= size_bytes < 1 << 63
                and _SHA256.fullmatch(sha256)
            ):
                return ManifestFile(name, size_bytes, sha256)
    named = f" for {str(entry['name'])[:100]!r}" if isinstance(entry, dict) and "name" in entry else " for a file"
    raise CorruptData(f"the manifest's entry{named} has an invalid name, size or checksum")


def _hash_file(path: Path, on_bytes: Callable[[int], None] | None, *, is_synced: bool = False) -> tuple[int, str]:
    """Return the size and SHA-256 of the file. If `is_synced` is true, also sync it to disk."""
    digest = hashlib.sha256()
    size_bytes = 0
    buffer = memoryview(bytearray(_CHUNK_BYTES))
    with path.open("rb", buffering=0) as file:
        if is_synced:
            os.fsync(file.fileno())
        while read_bytes := file.readinto(buffer):
            digest.update(buffer[:read_bytes])
            size_bytes += read_bytes
            if on_bytes is not None:
                on_bytes(read_bytes)
    return size_bytes, digest.hexdigest()
