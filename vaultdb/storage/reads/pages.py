"""Serves ReadPages: the pages of collections, from the current state or from a view."""

from __future__ import annotations

from collections.abc import Iterable

from vaultdb import limits
from vaultdb.kv.encoding import rows
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.layout import DATA, decode
from vaultdb.storage.reads.scans import ScanScheduler
from vaultdb.wire import ipc

_REPLY_BYTES = limits.MIB


def read_pages(request: ipc.ReadPages, store: CachedStore, scans: ScanScheduler, now_ns: int) -> ipc.PagesReply:
    """Answer a request. The api asks for only a few pages at a time, so this needs no time slices."""
    reply = ipc.PagesReply(request.instance_id, request.batch, 0, [])
    if not request.view and not request.are_keys:
        reply.found = _leading(store.rows([*map(rows.page, request.names)]))
        store.cache_pages([(address, page) for address, page in zip(request.names, reply.found, strict=False) if page])
        return reply
    reply.view, view = scans.view_with_pages(request.view, now_ns)
    if view is not None and request.are_keys:
        names = [DATA + key for key in request.names]
        reply.found = [stored and decode(stored) for stored in _leading(map(view.get, names))]
    elif view is not None:
        reply.found = _leading(map(view.get, map(rows.page, request.names)))
    return reply


def _leading(found: Iterable[bytes | None]) -> list[bytes | None]:
    """Return the records up to the one that fills a reply."""
    taken, size_bytes = [], 0
    for stored in found:
        taken.append(stored)
        size_bytes += len(stored or b"")
        if size_bytes >= _REPLY_BYTES:
            break
    return taken
