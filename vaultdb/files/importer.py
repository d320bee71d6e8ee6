"""Imports a source in two passes: the first checks all records, and the second writes them in groups."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Protocol

from vaultdb import limits
from vaultdb.errors import shown
from vaultdb.files.encoding import ProgressCallback
from vaultdb.files.journal import ImportJournal
from vaultdb.files.layout import ImportOptions
from vaultdb.files.records import (
    DuplicateFinder,
    Fingerprint,
    ImportRecord,
    Location,
    PartRecord,
    RecordError,
    UnreadableFile,
    format_location,
    groups,
)

GROUP_RECORDS = 1_000
GROUP_BYTES = limits.MIB
FAULTS_SHOWN = 20
_SUMS = re.compile(r"(^|[/:])((grand|sub)[ -]?)?(totals?|sum|summe|gesamt|somme|totale|suma)$", re.IGNORECASE)
_SHORTENED = re.compile(r"(?<![\w.])\d(\.\d+)?E\+\d\d$")


class RecordSource(Protocol):
    @property
    def options(self) -> ImportOptions: ...

    def records(self, advance: ProgressCallback | None = None) -> Iterator[ImportRecord | RecordError]: ...


class RecordSink(Protocol):
    def put(self, group: Sequence[ImportRecord], name: str) -> int: ...


@dataclass(frozen=True)
class CheckResult:
    """The result of checking a source."""

    records: int
    fingerprint: str
    faults: tuple[RecordError, ...]
    """The first FAULTS_SHOWN errors. `faults_all` counts all of them."""
    faults_all: int
    repeated: int
    """How many of the errors are duplicate keys in otherwise valid rows."""
    notes: tuple[str, ...] = ()
    """Warnings about keys that are valid but probably unintended."""


def check(source: RecordSource, *, last_wins: bool = False, advance: ProgressCallback | None = None) -> CheckResult:
    """Read and validate the whole source. A duplicate key is an error, unless `last_wins` is set."""
    fingerprint, repeated = Fingerprint(), DuplicateFinder()
    faults: list[RecordError] = []
    odd: dict[str, str] = {}
    odd_keys = _odd_keys(source.options)
    last: ImportRecord | None = None
    count = faults_all = 0
    for found in source.records(advance):
        if isinstance(found, RecordError):
            faults_all += 1
            if len(faults) < FAULTS_SHOWN:
                faults.append(found)
            continue
        count += 1
        last = found
        fingerprint.add(found)
        for what, pattern in odd_keys.items():
            if what not in odd and pattern.search(found.key):
                odd[what] = f"some keys {what}, such as {shown(found.key)}"
        if isinstance(found, PartRecord) and found.more:
            repeated.skip()
        elif not last_wins:
            repeated.add(found.key)
    if last is not None and _SUMS.search(last.key):
        odd["last"] = f"{format_location(last.location)}, the last one, looks like a row of totals: {shown(last.key)}"
    pairs = repeated.pairs()
    faults += _repetitions(source, pairs[: FAULTS_SHOWN - len(faults)])
    return CheckResult(
        count, fingerprint.text(), tuple(faults), faults_all + len(pairs), len(pairs), tuple(odd.values())
    )


def _odd_keys(options: ImportOptions) -> dict[str, re.Pattern[str]]:
    """Return the patterns of keys that are probably unintended, by their description."""
    patterns = {
        "begin or end with a space": re.compile(rf"^({re.escape(options.prefix)})?\s|\s$"),
        "look like numbers that a spreadsheet has shortened": _SHORTENED,
    }
    if len(options.keys) + options.number_rows > 1 and (separator := re.escape(options.separator)):
        patterns["have a space next to a separator"] = re.compile(rf"\s{separator}|{separator}\s")
    return patterns


def _repetitions(source: RecordSource, pairs: list[tuple[int, int]]) -> Iterator[RecordError]:
    """Yield an error for each duplicate key. Duplicates are rare, so their locations are found by reading the source
    again.
    """
    if not pairs:
        return
    wanted = {ordinal for pair in pairs for ordinal in pair}
    locations: dict[int, tuple[Location, str]] = {}
    for ordinal, found in enumerate(_valid_records(source)):
        if ordinal in wanted:
            locations[ordinal] = found.location, found.key
            if len(locations) == len(wanted):
                break
    for later, earlier in pairs:
        location, key = locations[later]
        yield RecordError(location, f"the key {shown(key)} is already in {format_location(locations[earlier][0])}")


def _valid_records(source: RecordSource) -> Iterator[ImportRecord]:
    return (found for found in source.records() if isinstance(found, ImportRecord))


def write(
    source: RecordSource,
    checked: CheckResult,
    store: RecordSink,
    journal: ImportJournal,
    advance: Callable[[int], None],
) -> int | None:
    """Write the records that `journal`, the saved progress of the import, does not list as written. Returns the last
    revision, or None if nothing was left to write.

    The journal stays correct after any interruption. `advance` is called with the size of each written group. Raises
    UnreadableFile if the source has changed since it was checked.
    """
    fingerprint = Fingerprint()

    def records() -> Iterator[ImportRecord]:
        for found in _valid_records(source):
            fingerprint.add(found)
            yield found

    revision = None
    for group in groups(islice(records(), journal.written, None), GROUP_RECORDS, GROUP_BYTES):
        revision = store.put(group, f"import-{journal.name}-{journal.written}")
        journal.save(journal.written + len(group))
        advance(len(group))
    if fingerprint.text() != checked.fingerprint:
        raise UnreadableFile(
            "the file changed during the import, so the imported keys may be a mix of old and new data"
        )
    journal.save(journal.written, is_done=True)
    return revision
