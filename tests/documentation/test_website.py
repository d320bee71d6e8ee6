"""The website has the whole manual, and a complete Python reference. `make site` checks the links of the built site."""

from __future__ import annotations

import inspect
import re
import sys
from posixpath import dirname, join, normpath

from tests.documentation import generate, website
from tests.documentation.pages import PAGES

PUBLIC = [getattr(module, name) for module in website.MODULES.values() for name in website.public_names(module)]
CLASSES = [one for one in PUBLIC if inspect.isclass(one)]


def public_methods():
    for owner in CLASSES:
        for name, member in inspect.getmembers(owner):
            method = member.fget if isinstance(member, property) else member
            if not name.startswith("_") and inspect.isfunction(method) and method.__module__.startswith("vaultdb"):
                yield method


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


def test_the_reference_shows_only_public_constructors() -> None:
    page = website.files()["reference/vaultdb.client.md"].decode()
    hidden = set(re.findall(r"(\w+)\n.*'merge_init_into_class': False", page))
    assert hidden >= {"Lock", "Feed"}
    assert hidden.isdisjoint({"Client", "Key", "Codec", "Bounded"})


def test_every_public_class_and_method_has_a_docstring() -> None:
    assert [one.__qualname__ for one in (*CLASSES, *public_methods()) if not one.__doc__] == []


def test_every_class_in_a_signature_is_exported() -> None:
    for method in public_methods():
        for name in re.findall(r"\w+", str(list(method.__annotations__.values()))):
            used = getattr(sys.modules[method.__module__], name, None)
            if inspect.isclass(used) and used.__module__.startswith("vaultdb"):
                assert used in CLASSES, f"{method.__qualname__} uses {name}"
