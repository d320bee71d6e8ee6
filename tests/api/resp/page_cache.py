"""Access to the api process's cache of pages."""

from __future__ import annotations

from vaultdb.api.resp.txn.pages import CACHE


def forget_pages() -> None:
    for address in list(CACHE._pages):
        CACHE.discard(address)
