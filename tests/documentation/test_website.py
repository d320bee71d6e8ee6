"""The website has the whole manual. `make site` checks the links of the built site."""

from __future__ import annotations

from posixpath import dirname, join, normpath

from tests.documentation import generate, website
from tests.documentation.pages import PAGES


def test_the_site_has_every_page_and_no_redirect() -> None:
    names = website.files().keys()
    assert names >= set(PAGES)
    assert names.isdisjoint(f"docs/{name}" for name in generate.FORWARDED)


def test_no_link_leaves_the_site() -> None:
    files = website.files()
    for page in PAGES:
        for target in website.LINK.findall(files[page].decode()):
            assert normpath(join(dirname(page), target)) in files, f"{page} links to {target}"


def test_bars_in_code_lose_their_backslashes() -> None:
    assert b"[TTL ms | LEASE lease]" in website.files()["docs/developing/protocol.md"]
