"""AsyncClient has the same methods and signatures as Client."""

from __future__ import annotations

from tests.released.documents import Document
from tests.released.surface import class_document
from vaultdb import AsyncClient, Client

BLOCKING = {"await": None, "async with": "with", "async for": "for", "anext": "next"}
"""Maps each asynchronous construct to its equivalent for the blocking client."""


def names_in(given: Document) -> set[str]:
    return {name.replace("__a", "__") for name in (*given["methods"], *given["names"])}


def test_both_clients_have_the_same_methods() -> None:
    """Planted bug: only one of the clients has a certain argument or default value."""
    blocking, asynchronous = class_document(Client, "Client"), class_document(AsyncClient, "AsyncClient")
    for what in ("call", "methods"):
        assert blocking[what] == asynchronous[what]
    for name, words in asynchronous["used"].items():
        assert {BLOCKING[word] for word in words} - {None} <= set(blocking["used"].get(name, [])), name
    assert blocking["gives"].keys() == asynchronous["gives"].keys()
    for name, given in asynchronous["gives"].items():
        assert names_in(given) == names_in(blocking["gives"][name]), name
