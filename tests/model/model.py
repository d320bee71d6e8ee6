"""The model: the keys, all past revisions, and which of them the node must still know.

The model forgets nothing, so it has the correct result for every read. The node may refuse a read of the past only
where `must_know` is false. The rules are those of docs/developing/history.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from decimal import Decimal
from typing import NamedTuple

from vaultdb.client import Entry, RetentionRule

KEYS = ("a", "a/1", "a/2", "a/b/1", "a/b/2", "b/1", "b/é")
"""There are so few keys that operations often affect the same ones."""
PREFIXES = ("", "a/", "a/b/", "b/")
TAPE = "a/t"
ENTRIES = tuple(f"{TAPE}{number:020}" for number in range(1, 11))
"""The keys of all entries that a run may append."""
POSITION, CONSUMER_LOCK = f"consumer/c/{TAPE}", f"lock/consumer/c/{TAPE}"
ACCOUNTS, ORDERS = ("cash/1", "cash/2"), ("open/1", "open/2", "open/3")
"""Only transaction functions put these keys."""
DATABASE = "__redis_db3__/"
DATABASE_KEYS = IMPORTED, STREAM = f"{DATABASE}a", f"{DATABASE}b/1"
"""The keys of Redis database 3. Without their prefix, they equal other keys."""
PARTS, PROGRESS = f"{IMPORTED}.vaultdb-import", f"{IMPORTED}.vaultdb-import-progress"
ALL_KEYS = tuple(
    sorted((*KEYS, *DATABASE_KEYS, PARTS, PROGRESS, *ACCOUNTS, *ORDERS, *ENTRIES, POSITION, CONSUMER_LOCK))
)
_NAMES = (*ALL_KEYS, *PREFIXES)
"""A prefix stands for all keys under it that were never written."""


class Span(NamedTuple):
    """A range of keys. The fields are arguments of the client's methods."""

    prefix: str | None = None
    start: str = ""
    end: str = ""

    def has(self, key: str) -> bool:
        return key.startswith(self.prefix or "") and self.start <= key and (not self.end or key < self.end)

    @property
    def names(self) -> list[str]:
        """The keys and prefixes in the range, and the longest prefix that contains all of it."""
        ends = (self.start, self.end) if self.prefix is None else (self.prefix,)
        outer = max((prefix for prefix in PREFIXES if all(end.startswith(prefix) for end in ends)), key=len)
        return [name for name in _NAMES if self.has(name) or name == outer]


class Group(NamedTuple):
    """The consumer group of a stream. Its fields name entries by their elements."""

    last: bytes = b""
    pending: tuple[bytes, ...] = ()


class Item(NamedTuple):
    value: bytes
    revision: int = 0
    deadline_ms: int = 0
    lease: str = ""
    kind: str = ""
    """The type of a Redis collection. Its value is then the summary."""
    elements: tuple[bytes, ...] = ()
    """An element of a hash has the form `field=value`."""
    group: Group | None = None
    is_string: bool = False
    """Whether a Redis string command has written the value."""

    @property
    def is_bound(self) -> bool:
        return bool(self.deadline_ms or self.lease)


def has_summary(entries: Iterable[Entry[bytes]]) -> bool:
    return any((entry.value or b"").startswith(b'{"vaultdb_collection"') for entry in entries)


class Revision(NamedTuple):
    time_ms: int
    changes: dict[str, bytes | None]
    """The new values, with None for a deletion. It is empty for messages, rules and other writes that change no key."""
    cause: str | None = None


class Lease(NamedTuple):
    ttl_ms: int
    deadline_ms: int


class Failed(Exception):
    """The node must answer the operation with an error."""


@dataclass
class Draft:
    """The effects of one atomic write, until it is committed."""

    keys: dict[str, Item]
    revision: int
    now_ms: int
    last_number: int
    changes: dict[str, bytes | None] = field(default_factory=dict)
    messages: list[tuple[bytes, bytes]] = field(default_factory=list)

    def entry(self, key: str) -> Entry[bytes]:
        item = self.keys.get(key)
        return Entry(key, None, 0) if item is None else Entry(key, item.value, item.revision)

    def put(self, key: str, item: Item) -> int:
        self.keys[key] = item._replace(revision=self.revision)
        self.changes[key] = item.value
        return self.revision

    def append(self, item: Item) -> int:
        self.put(ENTRIES[self.last_number], item)
        self.last_number += 1
        return self.last_number

    def delete(self, key: str) -> bool:
        if self.keys.pop(key, None) is None:
            return False
        self.changes[key] = None
        return True

    def increment(self, key: str, by: int | Decimal) -> int | Decimal:
        item = self.keys.get(key, Item(b"0"))
        if not re.fullmatch(rb"-?\d+" if isinstance(by, int) else rb"-?[\d.]+", item.value):
            raise Failed
        total = type(by)(item.value.decode()) + by
        self.put(key, item._replace(value=str(total).encode()))
        return total


class Model:
    def __init__(self, history_revisions: int, now_ms: int) -> None:
        self.now_ms = now_ms
        self.keys: dict[str, Item] = {}
        self.last_number = 0
        self.leases: dict[str, Lease] = {}
        self.rules: dict[str, RetentionRule] = {}
        self.messages: list[tuple[bytes, bytes]] = []
        self.log = [Revision(0, {})]
        """All revisions, by number."""
        self.erased: set[tuple[str, int]] = set()
        """The key and revision of each value that was purged."""
        self.strings: set[tuple[str, int]] = set()
        """The key and revision of each value that was written as a Redis string."""
        self.purges: list[tuple[str, int]] = []
        self._changed: dict[str, list[int]] = {name: [] for name in _NAMES}
        self._history_revisions = history_revisions
        self._steps = [1]
        """The first revision of each step in the event history, and of the next step. Steps are trimmed whole."""
        self._retained: dict[str, int] = {}
        """For each name that a rule covers, the first revision that the rule must retain."""

    # Writing.

    def draft(self) -> Draft:
        return Draft(dict(self.keys), self.revision + 1, self.now_ms, self.last_number)

    def commit(self, draft: Draft, cause: str | None = None) -> None:
        self.keys, self.last_number = draft.keys, draft.last_number
        self.messages += draft.messages
        if draft.changes:
            self.log.append(Revision(self.now_ms, draft.changes, cause))
            for key in draft.changes:
                self._changed[key].append(self.revision)
                if key in self.keys and self.keys[key].is_string:
                    self.strings.add((key, self.revision))

    def delete(self, keys: Iterable[str], cause: str | None = None) -> int:
        draft = self.draft()
        deleted = sum(map(draft.delete, keys))
        self.commit(draft, cause)
        return deleted

    def skip_to(self, revision: int) -> None:
        """Add revisions that change no key. The node decides how many of them an operation uses."""
        self.log += [Revision(self.now_ms, {})] * (revision - self.revision)

    def advance(self, duration_ms: int) -> None:
        self.now_ms += duration_ms
        self.delete([key for key, item in self.keys.items() if 0 < item.deadline_ms <= self.now_ms], "ttl_over")
        self.end_leases([name for name, one in self.leases.items() if one.deadline_ms <= self.now_ms], "lease_ended")

    def end_leases(self, names: list[str], cause: str) -> int:
        self.leases = {name: lease for name, lease in self.leases.items() if name not in names}
        return self.delete([key for key, item in self.keys.items() if item.lease in names], cause)

    def remove_rule(self, prefix: str) -> None:
        """Remove a rule. Its keys fall under the rule with the next shorter prefix, which need not retain them for
        longer than its other keys.
        """
        names = [name for name in _NAMES if self._rule_of(name) == self.rules[prefix]]
        del self.rules[prefix]
        for name in names:
            since = self._retained.pop(name)
            if (rule := self._rule_of(name)) is not None:
                self._retained[name] = max(since, self._retained[rule.prefix])

    def purge(self, key: str) -> None:
        """Record a purge at the latest revision. Deletions and the current value are not erased."""
        self.purges.append((key, self.revision))
        self.erased |= {(key, one) for one in self._changed[key][:-1] if self.log[one].changes[key] is not None}

    def end_step(self) -> None:
        """Apply the limits of the event history and of the retention rules."""
        if self._steps[-1] <= self.revision:
            self._steps.append(self.revision + 1)
        while len(self._steps) > 2 and self.revision - self._steps[0] >= self._history_revisions:
            del self._steps[0]
        for name, changed in self._changed.items():
            if (rule := self._rule_of(name)) is not None:
                by_age = self.revision_at(self.now_ms - round(1000 * rule.age_s)) if rule.age_s else 0
                by_count = changed[-rule.count] if rule.count and len(changed) > rule.count else 0
                self._retained[name] = max(self._retained.get(name, self.revision), by_age, by_count)

    def _rule_of(self, key: str) -> RetentionRule | None:
        prefixes = [prefix for prefix in self.rules if key.startswith(prefix)]
        return self.rules[max(prefixes, key=len)] if prefixes else None

    # The expected results.

    @property
    def revision(self) -> int:
        return len(self.log) - 1

    def revision_at(self, time_ms: int) -> int:
        return max(number for number, revision in enumerate(self.log) if revision.time_ms <= time_ms)

    def changes(self, key: str, until: int) -> list[int]:
        """Return the revisions up to `until` that changed the key, newest first."""
        return [revision for revision in reversed(self._changed[key]) if revision <= until]

    def last_change(self, key: str, until: int) -> int:
        return next(iter(self.changes(key, until)), 0)

    def entry(self, key: str, revision: int) -> Entry[bytes]:
        written = self.last_change(key, revision)
        value = self.log[written].changes.get(key)
        return Entry(key, value, 0 if value is None else written)

    def entries(self, span: Span, revision: int) -> list[Entry[bytes]]:
        entries = (self.entry(key, revision) for key in ALL_KEYS if span.has(key))
        return [entry for entry in entries if entry.revision]

    # What the node must still know.

    @property
    def oldest(self) -> int:
        """The first revision that must be in the event history."""
        return self._steps[0]

    def is_retained(self, key: str, revision: int) -> bool:
        return revision >= self._retained.get(key, self.revision + 1)

    def must_list(self, names: Iterable[str], revision: int) -> bool:
        """Whether the node must know all changes of these keys from this revision on."""
        return revision >= self.oldest or all(self.is_retained(name, revision - 1) for name in names)

    def must_know(self, key: str, revision: int) -> bool:
        """Whether the node must know the state of the key at this revision."""
        written = self.last_change(key, revision)
        if (key, written) in self.erased:
            return False
        if self.is_retained(key, revision):
            return True
        is_unchanged = written == self.last_change(key, self.revision)
        return revision >= self.oldest - 1 and (is_unchanged or written >= self.oldest or self.oldest == 1)
