"""Reads a write-ahead log for `vaultdb log dump` and `vaultdb log verify`. It writes nothing, so the node may be
running.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from vaultdb.config import NodeAddress
from vaultdb.consensus.log.files import is_uninitialized, segment_numbers, segment_path
from vaultdb.consensus.log.format import SegmentHeader, WriteRecord
from vaultdb.consensus.log.segment_reader import SegmentEnd, SegmentFile, SegmentState
from vaultdb.errors import CorruptData, NotFound

_KINDS = ("no-op", "command", "membership")
"""The names of the entry kinds, indexed by Raft's `EntryKind`. A test keeps the two in sync."""
_NO_VOTE = -1
_REBUILD_ADVICE = (
    "The node will not start with a damaged log. Do not edit or delete the files; run `vaultdb rebuild NODE` to copy"
    " the data from the other nodes."
)


def find_segments(path: Path) -> list[tuple[Path, int, bool]]:
    """Return (file, number, is_last) for each segment at `path`: a data directory, a log directory or one segment file.

    `is_last` means that the segment may end in an incomplete record. That applies to the newest segment, and to the one
    before it if the newest was still being created. Raises NotFound.
    """
    if path.is_file():
        directory, wanted = path.parent, path.name.removesuffix(".log")
        numbers = segment_numbers(directory)
        if not wanted.isdigit() or int(wanted) not in numbers:
            raise NotFound(f"{path} is not a log segment; expected a file name such as {segment_path(Path(), 1)}")
        return [(path, int(wanted), int(wanted) >= _first_open(directory, numbers))]
    if not path.is_dir():
        raise NotFound(f"{path} does not exist")
    directory = path / "log" if (path / "log").is_dir() else path
    numbers = segment_numbers(directory)
    if not numbers:
        raise NotFound(f"{path} contains no log segments (files with names such as {segment_path(Path(), 1)})")
    first_open = _first_open(directory, numbers)
    return [(segment_path(directory, number), number, number >= first_open) for number in numbers]


def _first_open(directory: Path, numbers: list[int]) -> int:
    return numbers[-2] if len(numbers) > 1 and is_uninitialized(directory, numbers[-1]) else numbers[-1]


def dump(path: Path, *, as_json: bool) -> Iterator[str]:
    """Yield a line of text or JSON for each segment header, record and segment end. Raises NotFound."""
    for row in _rows(path):
        yield json.dumps(row) if as_json else _line(row)


def _rows(path: Path) -> Iterator[dict[str, Any]]:
    for file, number, is_last in find_segments(path):
        try:
            segment = SegmentFile(file, number, is_last=is_last)
        except FileNotFoundError:  # the running node has deleted it since
            continue
        end = segment.header_bytes
        yield _segment_row(segment)
        for start, after, record in segment.writes():
            yield _write_row(segment, start, after, record)
            end = after
        state, end, left = segment.ending(end)
        yield {"row": "end", "segment": number, "offset": end, "state": state.value, "bytes_behind": left}


def _segment_row(segment: SegmentFile) -> dict[str, Any]:
    header = segment.header
    row: dict[str, Any] = {"row": "segment", "segment": segment.number, "file": segment.path.name}
    row |= {"bytes": segment.size, "header": None if header is None else _header_fields(header)}
    return row


def _header_fields(header: SegmentHeader) -> dict[str, Any]:
    fields = {"incarnation" if name == "log_id" else name: value for name, value in header._asdict().items()}
    del fields["number"]
    fields["incarnation"] = f"{header.log_id:016x}"
    fields["membership"] = _membership(header.membership)
    fields["notes_bytes"] = len(fields.pop("notes"))
    return fields


def _write_row(segment: SegmentFile, start: int, end: int, record: WriteRecord) -> dict[str, Any]:
    entries = []
    for at, place in enumerate(record.entries):
        entry: dict[str, Any] = {"index": record.first_index + at, "term": place.term, "kind": _kind(place.kind)}
        entry |= {"offset": place.offset, "bytes": place.length}
        if entry["kind"] == "membership":
            entry["membership"] = _membership(segment.payload(place))
        entries.append(entry)
    row: dict[str, Any] = {"row": "write", "segment": segment.number, "offset": start, "bytes": end - start}
    row |= record.hard_state._asdict()
    return row | {"entries": entries, "notes_bytes": len(record.notes)}


def _kind(number: int) -> str:
    return _KINDS[number] if number < len(_KINDS) else f"kind {number}"


def _membership(encoded: bytes) -> Any:
    try:
        fields = json.loads(encoded) if encoded else None
        if isinstance(fields, dict) and fields.get("context"):
            fields["context"] = json.loads(fields["context"])
    except ValueError:  # show it as it is; the context belongs to the consensus driver
        pass
    return fields


def _line(row: dict[str, Any]) -> str:
    if row["row"] == "segment":
        title = f"segment {row['segment']}  {row['file']}  {row['bytes']:,} bytes"
        header = row["header"]
        if header is None:
            return f"{title}: no valid header"
        return (
            f"{title}: version {header['version']}, node {header['node']} of cluster {header['cluster']!r}, incarnation"
            f" {header['incarnation']}, {'begins the log ' if header['begins'] else ''}after index"
            f" {header['base_index']} (term {header['base_term']}); {_hard_state(header)}"
            f"{_notes(header)}\n    membership {json.dumps(header['membership'])}"
        )
    if row["row"] == "end":
        behind = f", followed by {row['bytes_behind']:,} bytes" if row["bytes_behind"] else ""
        return f"  {row['offset']:>10}  end: {row['state']}{behind}"
    return f"  {row['offset']:>10}  {row['bytes']:,} bytes: {_hard_state(row)}{_notes(row)}{_entries(row['entries'])}"


def _hard_state(fields: dict[str, Any]) -> str:
    vote = "nobody" if fields["vote"] == _NO_VOTE else f"node {fields['vote']}"
    return f"term {fields['term']}, vote for {vote}, commit {fields['commit']}"


def _notes(fields: dict[str, Any]) -> str:
    return f", {fields['notes_bytes']:,} bytes of notes" if fields["notes_bytes"] else ""


def _entries(entries: list[dict[str, Any]]) -> str:
    if not entries:
        return ""
    kinds = Counter(entry["kind"] for entry in entries)
    terms = sorted({entry["term"] for entry in entries})
    text = (
        f"; entries {entries[0]['index']} to {entries[-1]['index']} of term {', '.join(map(str, terms))}:"
        f" {', '.join(f'{count} {kind}' for kind, count in kinds.items())},"
        f" {sum(entry['bytes'] for entry in entries):,} bytes"
    )
    changes = [entry for entry in entries if "membership" in entry]
    return text + "".join(f"\n    {one['index']}: membership {json.dumps(one['membership'])}" for one in changes)


# The end of a log.


@dataclass(frozen=True)
class LogEnd:
    """The position of a log's last entry, and the cluster that the log belongs to.

    Of two logs of the same cluster, the log that ends with the higher (term, index) contains all committed entries of
    both (Raft paper, §5.4.1).
    """

    term: int
    index: int
    commit: int
    """The commit index at the node's last write to its log. Later entries may be committed too."""
    cluster: str
    node: int
    cluster_id: str
    """The cluster's id, or empty if the cluster was still being formed."""
    voters: frozenset[int]
    members: tuple[NodeAddress, ...]
    """The addresses of the voters and learners, which the configuration may not list."""
    is_replacement: bool = False
    """Whether the cluster knows the node by another log, which was lost. Such a node follows, but does not vote."""

    @property
    def position(self) -> tuple[int, int]:
        return self.term, self.index


def end_of(path: Path) -> LogEnd:
    """Return the end of the log at `path` (see `find_segments`), reading only its newest segment.

    Raises NotFound, or CorruptData if that segment is damaged.
    """
    for file, number, is_last in reversed(find_segments(path)):
        segment = SegmentFile(file, number, is_last=is_last)
        if segment.header is None and segment.ending(0).state is SegmentState.UNBORN:
            continue
        if segment.header is not None:
            end, found = _end_in(segment, segment.header)
            if segment.ending(end).state is not SegmentState.DAMAGED:
                return found
        raise CorruptData(f"the log segment {file} is damaged: data that was already synced to disk cannot be read")
    raise NotFound(f"the log in {path} is empty, because the node stopped while creating it")


def _end_in(segment: SegmentFile, header: SegmentHeader) -> tuple[int, LogEnd]:
    """Return the offset after the segment's last record, and the end of the log as of this segment."""
    end, commit = segment.header_bytes, header.commit
    term, index = header.base_term, header.base_index
    memberships = [(0, _membership(header.membership))]
    for _, after, record in segment.writes():
        end, commit = after, record.hard_state.commit
        if record.entries:
            term, index = record.entries[-1].term, record.first_index + len(record.entries) - 1
            memberships = [earlier for earlier in memberships if earlier[0] < record.first_index]
        for at, place in enumerate(record.entries, record.first_index):
            if _kind(place.kind) == "membership":
                memberships.append((at, _membership(segment.payload(place))))
    newest = memberships[-1][1] or {}
    roster = newest.get("context") or {}
    voters = frozenset([*newest.get("voters", ()), *newest.get("outgoing", ())])
    members = tuple(
        NodeAddress(int(node), row["name"], row["host"], row["http_port"], row["peer_port"], row["native_port"])
        for node, row in roster.get("members", {}).items()
    )
    known_log_id = roster.get("members", {}).get(str(header.node), {}).get("incarnation", "")
    cluster_id, is_replacement = roster.get("cluster_id", ""), known_log_id not in ("", f"{header.log_id:016x}")
    return end, LogEnd(term, index, commit, header.cluster, header.node, cluster_id, voters, members, is_replacement)


# Verification.


class LogVerdict(NamedTuple):
    """The result of verifying a log, with the messages to print."""

    is_clean: bool
    """True if the log is undamaged. A torn write at its end does not count as damage."""
    messages: list[str]


def verify(path: Path) -> LogVerdict:
    """Check a log by the rules that a starting node applies, but without changing it. Raises NotFound."""
    found = _LogVerifier()
    end: LogEnd | None = None
    for file, number, is_last in reversed(find_segments(path)):
        try:
            segment = SegmentFile(file, number, is_last=is_last)
        except FileNotFoundError:
            break
        found.add_segment(segment)
        if end is None and segment.header is not None:
            _, end = _end_in(segment, segment.header)
        if segment.header is not None and segment.header.begins:
            break
    verdict = found.verdict(is_whole_log=not path.is_file())
    if verdict.is_clean and end is not None:
        verdict.messages.append(f"The last entry has term {end.term} and index {end.index}.")
    return verdict


class _LogVerifier:
    """Collects problems in a log. Segments must be added in reverse order, from the newest to the first segment of the
    log.
    """

    def __init__(self) -> None:
        self._faults: list[str] = []
        self._remarks: list[str] = []
        self._headers: list[SegmentHeader] = []
        self._ranges: list[tuple[int, int, int]] = []
        """The (base index, last index, last commit index) of each segment, the newest first."""
        self._records = 0
        self._bytes = 0

    def add_segment(self, segment: SegmentFile) -> None:
        header, end = segment.header, segment.header_bytes
        last_index = commit = 0
        if header is not None:
            self._check_neighbour(header)
            self._headers.append(header)
            last_index, commit = header.base_index, header.commit
        for _, after, record in segment.writes():
            end = after
            self._records += 1
            commit = record.hard_state.commit
            if record.entries:
                last_index = record.first_index + len(record.entries) - 1
        if header is not None:
            self._ranges.append((header.base_index, last_index, commit))
        self._bytes += segment.size
        self._check_end(segment, segment.ending(end), last_index)

    def _check_neighbour(self, header: SegmentHeader) -> None:
        if not self._headers:
            return
        newer = self._headers[-1]
        if newer.number != header.number + 1:
            missing = f"{header.number + 1} to {newer.number - 1}"
            self._faults.append(f"Segments {missing} are missing between {header.number} and {newer.number}.")
        if (newer.cluster, newer.node) != (header.cluster, header.node):
            self._faults.append(
                f"Segment {newer.number} belongs to node {newer.node} of cluster {newer.cluster!r}, but segment"
                f" {header.number} belongs to node {header.node} of {header.cluster!r}."
            )
        elif newer.log_id != header.log_id:
            self._faults.append(f"Segments {header.number} and {newer.number} belong to different logs of this node.")

    def _check_end(self, segment: SegmentFile, ending: SegmentEnd, last_index: int) -> None:
        name, (state, offset, left) = segment.path.name, ending
        if state is SegmentState.DAMAGED:
            where = "in its header" if segment.header is None else f"at offset {offset}, after index {last_index}"
            self._faults.append(f"{name} is damaged {where}, in data that had been synced to disk.")
        elif state is SegmentState.TORN:
            self._remarks.append(
                f"{name}: torn tail: {left:,} bytes after offset {offset} belong to a write that was never"
                " acknowledged. No action is needed: the node removes them when it starts."
            )
        elif state is SegmentState.UNBORN:
            self._remarks.append(
                f"{name} is an incomplete new segment without records. No action is needed: the node removes it when"
                " it starts."
            )

    def verdict(self, *, is_whole_log: bool) -> LogVerdict:
        if not self._faults and is_whole_log and self._ranges:
            self._check_indexes()
        if self._faults:
            return LogVerdict(False, [*self._faults, *self._remarks, _REBUILD_ADVICE])
        summary = f"{len(self._headers)} segments, {self._records:,} records, {self._bytes:,} bytes: no damage."
        return LogVerdict(True, [*self._remarks, summary])

    def _check_indexes(self) -> None:
        _, last_index, commit = self._ranges[0]
        for (base, _, _), (_, older_last, _) in zip(self._ranges, self._ranges[1:], strict=False):
            if base > older_last:
                self._faults.append(
                    f"The log has a gap: a segment starts after index {base}, but the previous one ends at"
                    f" {older_last}."
                )
        if commit > last_index:
            self._faults.append(f"The log ends at index {last_index}, but index {commit} was committed.")
