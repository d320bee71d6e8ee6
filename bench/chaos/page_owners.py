"""Checks that every page of a collection exists, and that every stored page is accounted for
(kv/execution/page_table.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from vaultdb.btree.links import NAME_BYTES, unpack_page
from vaultdb.kv.commands import end_of_prefix
from vaultdb.kv.encoding import rows
from vaultdb.kv.encoding.pages import ID_BYTES, has_pages, split_names
from vaultdb.kv.store import Store, root_of
from vaultdb.kv.waiting.turns import HASH_BYTES

_ALL = 1 << 40


def page_faults(store: Store) -> list[str]:
    """Describe the missing pages, and those that nothing will ever remove. The result must be empty after any entry.

    `store` can be a read-only Engine on the database of a stopped node, or on a checkpoint.
    """

    def rows_with(prefix: bytes) -> dict[bytes, bytes]:
        return {row[len(prefix) :]: value for row, value in store.rows_in(prefix, end_of_prefix(prefix), _ALL)}

    def scheduled(kind: bytes) -> dict[bytes, bytes]:
        return {row[rows.NUMBER_BYTES :]: note for row, note in rows_with(b"\x03" + kind).items()}

    pages, owners = rows_with(rows.PAGES), {key: row[:ID_BYTES] for key, row in rows_with(rows.owner(b"")).items()}
    keys = store.keys_in(b"", b"", _ALL)
    roots = {key: root for key, root in zip(keys, map(root_of, store.read(keys)), strict=True) if root}
    faults = [f"the owner row of {key!r} and its check disagree" for key in owners.keys() ^ scheduled(rows.OWNERS)]
    live: set[bytes] = set()
    for key, root in roots.items():
        live.update(_reachable(pages, root[:ID_BYTES], unpack_page(root[ID_BYTES:])[0]))
        if has_pages(root) and owners.get(key) != root[:ID_BYTES]:
            faults.append(f"the collection {key!r} has no owner row")
    keyed = scheduled(rows.KEYED_GARBAGE)
    if keyed.keys() != rows_with(rows.keyed_garbage(b"")).keys():
        faults.append("the garbage and its index by key disagree")
    garbage = scheduled(rows.GARBAGE) | {name[HASH_BYTES:]: note for name, note in keyed.items()}
    overwritten = [collection for key, collection in owners.items() if not roots.get(key, b"").startswith(collection)]
    prefixes = (*overwritten, *scheduled(rows.RESERVATIONS), *garbage)
    doomed = {address for address in pages if address.startswith(prefixes)}
    for address, pending in garbage.items():
        if len(address) == ID_BYTES + NAME_BYTES:
            doomed.update(_reachable(pages, address[:ID_BYTES], split_names(pending or address[ID_BYTES:])))
    for addresses, fault in (
        (live - pages.keys(), "are missing"),
        (live & doomed, "are in use, but will be removed"),
        (pages.keys() - live - doomed, "have no owner"),
    ):
        if addresses:
            faults.append(f"{len(addresses)} pages {fault}, such as {min(addresses).hex()}")
    return faults


def _reachable(pages: Mapping[bytes, bytes], collection: bytes, names: list[bytes]) -> Iterator[bytes]:
    for name in names:
        yield collection + name
        yield from _reachable(pages, collection, unpack_page(pages.get(collection + name, b""))[0])
