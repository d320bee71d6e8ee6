"""The Python reference is complete. The generator reads the source code, so these tests ask the imported classes."""

from __future__ import annotations

import ast
import inspect
import re
import sys
from collections.abc import Callable, Iterator

from tests.documentation import python_reference
from vaultdb import client, errors, testing
from vaultdb.client.admin import ClusterAdmin

PAGES = python_reference.pages("")
TEXT = "".join(PAGES.values())
SECTIONS = dict(re.findall(r"^## `(\w+)`\n(.*?)(?=^##? |\Z)", TEXT, re.MULTILINE | re.DOTALL))
PUBLIC = {name: getattr(module, name) for module in (client, testing) for name in module.__all__}
CLASSES = [*filter(inspect.isclass, PUBLIC.values()), ClusterAdmin, errors.VaultError]
ERRORS = [one for one in vars(errors).values() if inspect.isclass(one) and issubclass(one, Exception)]


def public_methods() -> Iterator[tuple[str, Callable[..., object]]]:
    """Yield each method and property, with a name such as `Client.get`."""
    for owner in CLASSES:
        for name, member in inspect.getmembers(owner):
            method = member.fget if isinstance(member, property) else member
            if not name.startswith("_") and inspect.isfunction(method) and method.__module__.startswith("vaultdb"):
                yield f"{owner.__name__}.{name}", method


def is_described(owner: str, member: str) -> bool:
    """Return whether the section of a class describes a member, or refers to a class whose section does."""
    section = SECTIONS[owner]
    if f"### `{owner}.{member}`" in section or f"- `{member}: " in section:
        return True
    return any(is_described(other, member) for other in re.findall(r"(?:See|inherits from) \[`(\w+)`", section))


def test_every_public_name_is_described() -> None:
    assert PUBLIC.keys() - SECTIONS.keys() == set()
    assert [name for name, _ in public_methods() if not is_described(*name.split("."))] == []
    assert [error for error in ERRORS if f"`{error.__name__}`" not in PAGES["docs/reference/errors.md"]] == []


def test_an_entry_has_its_signature_and_docstring() -> None:
    signature = "def get(key: str, *, read: Read | None = None) -> V | None"
    assert f"### `Client.get`\n\n```pyi\n{signature}\n```\n\n{inspect.getdoc(client.Client.get)}\n" in TEXT


def test_the_asyncio_page_says_how_to_call_each_method() -> None:
    usage = re.search(r"Await (.*?)\.\sUse (.*?)\sin\s", SECTIONS["AsyncClient"], re.DOTALL)
    assert usage is not None
    awaited, contexts = (set(re.findall(r"`(\w+)`", names)) for names in usage.groups())
    assert awaited >= {"get", "put", "increment", "close"}
    assert contexts >= {"mirror", "lock"}
    assert awaited.isdisjoint({"scan", "watch", "using", *contexts})


def test_the_asyncio_page_has_only_the_differences() -> None:
    page = PAGES["docs/reference/async-client.md"]
    assert re.findall(r"^### `(.*)`$", page, re.MULTILINE) == ["AsyncClient.transact", "AsyncTransaction.scan"]
    assert "- `mirror`. `on_change` is called in the event loop." in page
    assert "Return the value of a key" not in page


def test_every_signature_is_valid_python() -> None:
    for block in re.findall(r"^```pyi\n(.*?)\n```$", TEXT, re.MULTILINE | re.DOTALL):
        ast.parse(re.sub(r"^(\)|(async )?def .*\))( -> .*)?$", r"\g<0>: ...", block, flags=re.MULTILINE))


def test_attributes_are_listed_wherever_they_are_defined() -> None:
    assert "- `revision: int`" in SECTIONS["Event"], "a field of a private base class"
    assert "- `written`. " in SECTIONS["Feed"], "an attribute that `__init__` sets, with its docstring"


def test_only_public_constructors_are_shown() -> None:
    shown = set(re.findall(r"`(\w+)\.__init__`", TEXT))
    assert shown >= {"Client", "Key", "ClusterAdmin", "MemoryNode"}
    assert shown.isdisjoint({"Lock", "Feed"})


def test_every_public_class_and_method_has_a_docstring() -> None:
    described = (*CLASSES, *ERRORS, *dict(public_methods()).values())
    assert [one.__qualname__ for one in described if not one.__doc__] == []


def test_every_class_in_a_signature_is_described() -> None:
    for name, method in public_methods():
        for word in re.findall(r"\w+", str(list(method.__annotations__.values()))):
            used = getattr(sys.modules[method.__module__], word, None)
            if inspect.isclass(used) and used.__module__.startswith("vaultdb"):
                assert used in (*CLASSES, *ERRORS), f"{name} uses {word}"
