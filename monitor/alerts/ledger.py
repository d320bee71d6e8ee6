"""The findings that one receiver was told. The record outlives the monitor, so that the next one
closes what this one opened, and announces nothing twice.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from monitor.alerts.message import Event, Message
from monitor.store import Store
from vaultdb.clock import wall_ms
from vaultdb.health.findings import Finding
from vaultdb.health.lasting import Ended, Lasting

KIND = "told"


@dataclass(frozen=True, slots=True)
class Entry:
    """A finding that was told, or will be at once. It goes when the receiver knows of the end."""

    receiver: str
    finding: Finding
    has_arrived: bool = False
    ended: Ended | None = None


def load(store: Store, lasting: Lasting, heirs: Mapping[str, Sequence[str]] | None = None) -> list[Entry]:
    """Those of all receivers, as an earlier monitor left them. What `lasting` does not remember has ended, perhaps
    while the receiver was not in the configuration. `heirs` maps a former receiver to those that take over its entries.
    """
    entries = []
    for entry in store.load(KIND, Entry):
        if heirs is None or entry.receiver not in heirs:
            entries.append(entry)
            continue
        for heir in heirs[entry.receiver]:
            entries.append(replace(entry, receiver=heir))
            store.put(KIND, _key(heir, entry.finding), wall_ms(), entries[-1])
        store.drop(KIND, _key(entry.receiver, entry.finding))
    return [
        entry
        if entry.ended is not None or lasting.knows(entry.finding)
        else replace(entry, ended=Ended(entry.finding, 0, is_least=True))
        for entry in entries
    ]


class Ledger:
    """Owned by the monitor's event loop."""

    def __init__(self, receiver: str, store: Store, entries: Iterable[Entry] = ()) -> None:
        """`receiver` stays the same when others are added to the configuration. `entries`: from `load`."""
        self._receiver = receiver
        self._store = store
        self._entries = {entry.finding.subject: entry for entry in entries if entry.receiver == receiver}

    @property
    def owed(self) -> list[Ended]:
        """Ends of which the receiver has not heard."""
        return [entry.ended for entry in self._entries.values() if entry.ended is not None]

    def is_told(self, finding: Finding) -> bool:
        entry = self._entries.get(finding.subject)
        return entry is not None and entry.ended is None

    def tell(self, finding: Finding) -> None:
        """A message about it will be sent."""
        known = self._entries.get(finding.subject)  # whose end has not arrived yet
        self._note(Entry(self._receiver, finding, has_arrived=known is not None and known.has_arrived))

    def end(self, ended: Ended) -> None:
        self._note(replace(self._entries[ended.finding.subject], ended=ended))

    def sent(self, message: Message, *, has_arrived: bool) -> None:
        """The message has arrived, or never will."""
        for item in message.items:
            entry = self._entries.get(item.finding.subject)
            if entry is None:
                continue
            if message.event is Event.BEGUN:
                self._note(replace(entry, has_arrived=entry.has_arrived or has_arrived))
            elif entry.ended is not None:
                del self._entries[item.finding.subject]
                self._store.drop(KIND, _key(self._receiver, item.finding))

    def _note(self, entry: Entry) -> None:
        """On disk only if the receiver has heard of it."""
        self._entries[entry.finding.subject] = entry
        if entry.has_arrived:
            self._store.put(KIND, _key(self._receiver, entry.finding), wall_ms(), entry)


def _key(receiver: str, finding: Finding) -> str:
    return json.dumps([receiver, *finding.subject])
