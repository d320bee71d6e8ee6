"""Damage to any database file is reported or harmless, and never causes a wrong or silently missing value."""

from __future__ import annotations

import os
import random
import shutil
from collections import Counter
from functools import partial
from pathlib import Path

import pytest

from tests.processes import wait_until
from tests.storage.databases import SMALL, open_engine, plenty_of_room
from tests.storage.integrity.test_scrub import run_pass
from vaultdb.errors import CorruptData
from vaultdb.kv.machine import AppliedPosition, Changes, Versioned
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import encode
from vaultdb.storage.integrity.scrub import Scrubber

pytestmark = pytest.mark.long

KEYS = [b"key%05d" % number for number in range(6_000)]
WRITES = 120
CUTS = 60
END_BYTES = 2_000
"""The size of the region at the end of a file that holds its metadata."""

State = dict[bytes, Versioned]


class SampleDatabase:
    """A database of several levels, with overwritten and deleted keys, and the state that it had at every index."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.history: list[State] = [{}]
        source = random.Random(32)
        engine = open_engine(directory)
        for index in range(1, WRITES + 1):
            changes: Changes = {
                key: None if source.random() < 0.1 else (source.randbytes(200), index)
                for key in source.sample(KEYS, 150)
            }
            engine.write(changes, AppliedPosition(index, index, index))
            state = self.history[-1] | {key: versioned for key, versioned in changes.items() if versioned is not None}
            self.history.append({key: versioned for key, versioned in state.items() if changes.get(key, versioned)})
            if index % 3 == 0:
                engine.flush()
                wait_until(partial(is_compacted, engine), "RocksDB has compacted what it wants to")
        statistics = engine.statistics()
        self.levels = [level for level in range(7) if statistics[f"level{level}_files"]]
        engine.close()
        self.files = sorted(path for path in directory.iterdir() if path.stat().st_size and path.name[:3] != "LOG")
        self.manifest = next(file for file in self.files if file.name.startswith("MANIFEST"))

    def copy(self, directory: Path, damaged: Path) -> Path:
        """Copy the database. Table files are hard-linked, except for `damaged`. The other files are copied, because
        opening the database may change them.
        """
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        for path in self.files:
            if path.suffix == ".sst" and path != damaged:
                os.link(path, directory / path.name)
            else:
                shutil.copyfile(path, directory / path.name)
        return directory


def is_compacted(engine: Engine) -> bool:
    statistics = engine.statistics()
    return not statistics["running_compactions"] and not statistics["compaction_pending"]


@pytest.fixture(scope="module")
def sample(tmp_path_factory: pytest.TempPathFactory) -> SampleDatabase:
    specimen = SampleDatabase(tmp_path_factory.mktemp("specimen") / "db")
    assert len(specimen.levels) >= 2, f"the specimen has the levels {specimen.levels}: too simple to mean anything"
    return specimen


def outcome(directory: Path, sample: SampleDatabase) -> str:
    """Return how the damage to a database is detected, or that it is harmless.

    A database that has lost the end of its manifest may reopen at an earlier index, as after a crash, provided that it
    reports this index.
    """
    try:
        engine = open_engine(directory)
    except CorruptData:
        return "reported when opened"
    try:
        position = engine.position()
        expected = sample.history[position.applied_index]
        wrong = wrong_answers(engine, expected)
        scrubbed = scrub(engine)
    finally:
        engine.close()
    if wrong is None:
        return "reported when read" if scrubbed is None else "reported when read, missed by the scrub"
    if wrong:
        return f"WRONG: {wrong} at {position}"
    if scrubbed is None:
        return "reported by the scrub only"
    return "harmless" if position.applied_index == WRITES else "an earlier state, named as such"


def wrong_answers(engine: Engine, expected: State) -> int | None:
    """Count the wrong results of single reads, of one read of all keys, and of a scan. Return None if any of them
    reports damage.
    """
    try:
        singly = [engine.read([key])[0] for key in KEYS]
        together = engine.read(KEYS)
        scanned: dict[bytes, bytes] = {}
        scan = engine.scan()
        while part := scan.take(1_000, 1 << 20):
            scanned.update(part)
    except CorruptData:
        return None
    right = [expected.get(key) for key in KEYS]
    stored = {key: encode(versioned) for key, versioned in expected.items()}
    return sum(a != b for found in (singly, together) for a, b in zip(found, right, strict=True)) + (scanned != stored)


def scrub(engine: Engine) -> int | None:
    scrubber = Scrubber(engine, 1 << 40, plenty_of_room(Path("/")), 0)
    try:
        return run_pass(scrubber)
    except CorruptData:
        return None


def random_offset(source: random.Random, file: Path) -> int:
    """Return a random offset in the file. At least half of the offsets are near its end."""
    size_bytes = file.stat().st_size
    return (
        source.randrange(size_bytes)
        if source.random() < 0.5
        else size_bytes - 1 - source.randrange(min(size_bytes, END_BYTES))
    )


def kind_of(file: Path) -> str:
    return file.suffix or file.name.split("-")[0]


def check(found: Counter[tuple[str, str]]) -> None:
    faults = {case: count for case, count in found.items() if "WRONG" in case[1] or "missed" in case[1]}
    summary = "\n".join(f"{count:5} {kind:10} {result}" for (kind, result), count in sorted(found.items()))
    print(summary)
    assert not faults, f"damage that nobody reported:\n{summary}"
    assert found[".sst", "reported when read"]
    assert found[".sst", "reported when opened"]
    assert found["MANIFEST", "reported when opened"]


@pytest.mark.parametrize("flips", [125, pytest.param(250, marks=pytest.mark.release)])
def test_flipped_bits_are_reported_or_harmless(sample: SampleDatabase, tmp_path: Path, flips: int) -> None:
    """Planted bug: a scan does not check the iterator's status."""
    source = random.Random(1)
    found: Counter[tuple[str, str]] = Counter()
    for number in range(flips):
        files = sample.files if number % 2 else sample.files[-1:] + sample.files[:3]
        file = source.choice(files) if number % 10 else sample.manifest
        directory = sample.copy(tmp_path / "db", file)
        with (directory / file.name).open("r+b") as handle:
            at = random_offset(source, file)
            handle.seek(at)
            byte = handle.read(1)[0]
            handle.seek(at)
            handle.write(bytes([byte ^ 1 << source.randrange(8)]))
        found[kind_of(file), outcome(directory, sample)] += 1
    check(found)


def test_files_cut_short_are_reported_or_harmless(sample: SampleDatabase, tmp_path: Path) -> None:
    source = random.Random(2)
    found: Counter[tuple[str, str]] = Counter()
    for number in range(CUTS):
        file = sample.manifest if number % 3 == 0 else source.choice(sample.files)
        directory = sample.copy(tmp_path / "db", file)
        os.truncate(directory / file.name, random_offset(source, file))
        found[kind_of(file), outcome(directory, sample)] += 1
    summary = "\n".join(f"{count:5} {kind:10} {result}" for (kind, result), count in sorted(found.items()))
    print(summary)
    assert not any("WRONG" in result or "missed" in result for _, result in found), summary


def test_every_file_is_needed(sample: SampleDatabase, tmp_path: Path) -> None:
    """Each file is removed in turn. Files that hold no essential data are recreated."""
    missing = {}
    for file in sample.files:
        directory = sample.copy(tmp_path / "db", file)
        (directory / file.name).unlink()
        missing[kind_of(file)] = outcome(directory, sample)
    assert missing == {
        ".sst": "reported when opened",
        "MANIFEST": "reported when opened",
        "CURRENT": "reported when opened",
        "OPTIONS": "harmless",
        "IDENTITY": "harmless",
        ".json": "harmless",
    }


def test_the_undamaged_database_is_intact(sample: SampleDatabase, tmp_path: Path) -> None:
    """This is the control: the checks above report nothing for an undamaged database."""
    assert outcome(sample.copy(tmp_path / "db", sample.files[0]), sample) == "harmless"
    assert SMALL.memtable_bytes < 1 << 20
