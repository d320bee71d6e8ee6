"""The node, its clients, the model and the random choices of one run."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from typing import Any, NamedTuple, TypeVar
from unittest.mock import patch

import click
from click.testing import CliRunner

from tests.api.resp.wire import Wire
from tests.model.model import DATABASE, DATABASE_KEYS, ENTRIES, KEYS, PREFIXES, Model, Span
from tests.model.node import HOST, ListeningNode
from vaultdb import Client
from vaultdb.cli import Setting, cli
from vaultdb.client import Entry

T = TypeVar("T")

_START_MS = 1_700_000_000_000
_NOTE_CHARACTERS_MAX = 1_000
_SPANS = (*map(Span, PREFIXES), Span(start="a/2", end="a/b/2"), Span(start="a/b/2"), Span(start="a/1", end="b/2"))
DURATIONS_MS = (1, 40, 400, 999, 1_000, 3_000, 61_000)
"""TTLs and clock steps use the same durations, so that the clock often stops exactly at a deadline. A step of a minute
lets the node remove changes that its rules no longer retain.
"""


class Mismatch(AssertionError):
    """The node has done something that the model does not allow."""


def expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise Mismatch(f"the node has   {found!r}\nthe model has  {wanted!r}")


def time_of(time_ms: int) -> datetime:
    return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time_ms)


class Moment(NamedTuple):
    argument: int | datetime
    """A revision or a time, as the client takes it."""
    revision: int

    def __str__(self) -> str:
        return str(self.argument) if isinstance(self.argument, int) else self.argument.isoformat()


class World:
    def __init__(self, seed: int, stack: ExitStack, patience_s: float) -> None:
        """`stack` closes the node and the connections. `patience_s` is the time to wait for an event that is due."""
        self.random = random.Random(seed)
        self.stack = stack
        self.patience_s = patience_s
        self._hot_key = self.pick(KEYS)
        self.trace: list[str] = []
        self.counts: Counter[str] = Counter()
        history_revisions, is_native = self.pick((3, 6, 12, 40)), self.chance(0.5)
        self.note(f"history_revisions={history_revisions}, the client uses {'both ports' if is_native else 'HTTP'}")
        self.has_small_pages = self.chance(0.5)
        if self.has_small_pages:
            self.note("the client asks for pages of two rows")
            stack.enter_context(patch("vaultdb.client._core.reading.ranges._PAGE_KEYS_MAX", 2))
            stack.enter_context(patch("vaultdb.client._core.revisions.history._PAGE_ROWS", 2))
        stack.enter_context(patch("vaultdb.limits.THROTTLE_MS", 0))
        self.has_collections = seed % 100 >= 50
        """Only some runs have Redis collections, because most exports and reverts are then refused."""
        self.has_bitmaps = seed % 400 >= 200
        """Only some runs have the commands for bitmaps and types, which leave fewer values that can be incremented."""
        self.defers_expiry = seed % 800 >= 400
        """Only some runs defer expiry, so that the lower seeds keep finding the planted bugs."""
        self.has_pipelines = seed % 1_600 >= 800
        """The same applies to mixed pipelines."""
        self.has_costly_writes = seed % 200 >= 100
        """Only some runs have large commits, because their values slow down all readers."""
        stack.enter_context(patch("vaultdb.btree.pages.LEAF_BYTES_MAX", 20))
        self.model = Model(history_revisions, _START_MS)
        self.node = stack.enter_context(
            ListeningNode(history_revisions=history_revisions, start_ms=_START_MS, announces_native_port=is_native)
        )
        self.address = f"{HOST}:{self.node.http_port}"
        self.client: Client[bytes] = stack.enter_context(Client(self.address, timeout_s=patience_s))
        self.redis = self.connect()
        self.database = 0
        self.http = stack.enter_context(closing(HTTPConnection(self.address, timeout=patience_s)))

    def connect(self) -> Wire:
        wire = self.stack.enter_context(closing(Wire(self.node.native_port)))
        wire.socket.settimeout(self.patience_s)
        return wire

    def select(self, database: int) -> None:
        """Select the database of `redis`, and of the keys that `key` picks."""
        if database != self.database:
            self.note("SELECT", database)
            expect(self.redis.ask("SELECT", database), b"OK")
            self.database = database

    def name_of(self, key: str) -> str:
        """Return the name of a key in the selected database."""
        return key.removeprefix(DATABASE) if self.database else key

    def command_line(self, name: str, *arguments: str) -> str:
        """Run a `vaultdb` command and return its output. Errors are raised, not printed."""
        self.note("vaultdb", name, *arguments)
        command = cli.get_command(click.Context(cli), name)
        assert command is not None
        arguments += ("--nodes", self.address)
        return (
            CliRunner().invoke(command, arguments, obj=Setting(), catch_exceptions=False, standalone_mode=False).stdout
        )

    def note(self, *parts: object) -> None:
        """Add a line to the trace that a failure prints."""
        self.trace.append(" ".join(str(part)[:_NOTE_CHARACTERS_MAX] for part in parts))

    def changed_no_key(self) -> None:
        """Let the model catch up with the revisions that the node has used for something other than keys."""
        self.model.skip_to(self.redis.ask("VAULT.VALUES", "linearizable", "none")[0])

    # Checks for reads of the past.

    def must_know(self, keys: Iterable[str], moment: Moment) -> bool:
        model, revision = self.model, moment.revision
        is_dated = isinstance(moment.argument, int) or revision >= model.oldest
        return all(model.must_know(key, revision) and (is_dated or model.is_retained(key, revision)) for key in keys)

    def refused(self, error: object, *, must_answer: bool) -> None:
        self.counts["refused"] += 1
        if must_answer:
            raise Mismatch(f"the node must still know this, but answers: {error}")

    def expect_not_erased(self, entries: Iterable[Entry[Any]]) -> None:
        if erased := [entry for entry in entries if (entry.key, entry.revision) in self.model.erased]:
            raise Mismatch(f"the node returns values that were purged: {erased}")

    # Random choices.

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def pick(self, choices: Iterable[T]) -> T:
        return self.random.choice(list(choices))

    def key(self) -> str:
        """Pick a key. One key is picked more often, so that it reaches the limits of rules and has a history to
        purge.
        """
        if self.database or (self.has_collections and self.chance(0.05)):
            return self.pick(DATABASE_KEYS)
        if self.model.last_number and self.chance(0.05):
            return ENTRIES[self.model.last_number - 1]
        return self._hot_key if self.chance(0.35) else self.pick(KEYS)

    def span(self) -> Span:
        return self.pick(_SPANS)

    def value(self) -> bytes:
        """Most values are numbers, so that increments and numeric comparisons succeed."""
        if self.chance(0.85):
            return b"%d" % self.random.randrange(-10, 10 ** self.random.randint(1, 4))
        return self.pick((b"", b"text", b"\xff\x00", b"1.5", b'{"f":"7"}'))

    def revision(self) -> int:
        """Pick a revision. Half of the picks are limited to the event history and the three revisions before it."""
        model = self.model
        return self.random.randint(max(0, model.oldest - 3) if self.chance(0.5) else 0, model.revision)

    def moment(self) -> Moment:
        revision = self.revision()
        if not revision or self.chance(0.5):
            return Moment(revision, revision)
        time_ms = min(self.model.log[revision].time_ms + self.pick((-1, 0, 0, 1, 300)), self.model.now_ms)
        return Moment(time_of(time_ms), self.model.revision_at(time_ms))
