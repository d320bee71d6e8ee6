"""Records and compares the public Python API, by module and name.

A function is recorded as described in signatures.py, and a class in this form:

    {"call": the constructor's parameters, "methods": {name: parameters}, "names": all other attributes,
     "parents": its base classes from the same module, "values": the constants of an exception class,
     "used": {method: ["await", "with", ...]}, "gives": {method: the class of its result}}

"used" and "gives" are recorded only for the clients and the classes that they return. They describe how a program can
use a method's result, and which attributes it has.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import textwrap
import typing
from collections.abc import Callable, Iterator
from enum import Enum
from types import ModuleType
from typing import Any

from tests.released.documents import Document, differences
from tests.released.signatures import parameters, refusals

MODULES = (
    "vaultdb.client",
    "vaultdb",
    "vaultdb.errors",
    "vaultdb.config",
    "vaultdb.client.admin",
    "vaultdb.client.http",
    "vaultdb.tls",
    "vaultdb.cli",
    "vaultdb.api.extensions",
    "vaultdb.api.flask_app",
    "vaultdb.api.http.access",
    "vaultdb.api.model.levels",
    "vaultdb.testing",
    "vaultdb.testing.plugin",
    "examples.locks",
    "examples.market_data",
    "examples.order_book",
    "examples.positions",
    "examples.sessions",
    "examples.strategy_config",
    "examples.vault",
)
ONLY = {
    "vaultdb.cli": {"main"},
    "vaultdb.api.extensions": {"own_routes_only"},
    "vaultdb.api.flask_app": {"create_app"},
    "vaultdb.api.http.access": {"PUBLIC", "audited", "current_node", "requires"},
    "vaultdb.api.model.levels": {"LINEARIZABLE"},
    "vaultdb.testing.plugin": {"vault", "vault_cluster", "vault_node", "vault_real_node"},
}
"""The only public names of modules that are otherwise internal."""
THE_SAME = "vaultdb"
"""The module that re-exports the classes of vaultdb.client, which are recorded in full only there."""
CLIENTS = ("AsyncClient", "Client")
NEVER_MADE = ("AsyncMirror", "Lease", "Lock", "Mirror")
"""The classes that programs obtain from a client and never construct themselves."""
PROTOCOLS = {
    "__enter__": "with",
    "__iter__": "for",
    "__next__": "next",
    "__aenter__": "async with",
    "__aiter__": "async for",
    "__anext__": "anext",
    "__getitem__": "[]",
    "__len__": "len",
    "__bool__": "if",
}
"""The special methods that are recorded, each with the syntax that it enables."""


def documents() -> Document:
    """Return the description of the public API, by module and name."""
    return {name: _module(importlib.import_module(name), ONLY.get(name)) for name in MODULES}


def _module(module: ModuleType, only: set[str] | None) -> Document:
    """Describe the names in `only`, or else in the module's `__all__`, or else the public names that it defines."""
    offered = only or getattr(module, "__all__", None)
    found: Document = {}
    for name in sorted(offered or vars(module)):
        value = getattr(module, name)
        if offered is None and getattr(value, "__module__", None) != module.__name__:
            continue
        if offered is None and name.startswith("_"):
            continue
        if inspect.isclass(value) and module.__name__ != THE_SAME:
            found[name] = class_document(value, name)
        elif inspect.isfunction(value):
            found[name] = parameters(value)
        elif offered is not None:
            found[name] = {"names": [] if only or isinstance(value, str) else _public(dir(value))}
    return found


def class_document(found: type, name: str = "") -> Document:
    """Describe a class. `name` is the name under which programs import it, or empty if they do not."""
    names = _public({*dir(found), *inspect.get_annotations(found), *_set_by_methods(found)})
    if issubclass(found, Enum):
        return {"names": [name for name in names if name in found.__members__]}
    there: dict[str, Any] = {name: getattr(found, name, None) for name in names}
    methods = {name: value for name, value in there.items() if _is_for_programs(value, found)}
    document: Document = {"call": parameters(found)} if name and name not in NEVER_MADE else {}
    document["methods"] = {name: parameters(method) for name, method in methods.items()}
    document["names"] = [
        *(name for name in names if name not in methods and not _is_of_the_client(there[name])),
        *(name for name in PROTOCOLS if hasattr(found, name)),
    ]
    if issubclass(found, Exception):
        document["parents"] = [one.__name__ for one in found.__mro__[1:] if one.__module__ == found.__module__]
        document["values"] = {name: value for name, value in there.items() if type(value) in (str, int, bool)}
    if name in CLIENTS or not name:
        methods |= {name: getattr(found, name) for name in ("__next__", "__anext__") if hasattr(found, name)}
        document["used"] = {name: used for name, method in methods.items() if (used := _uses(method))}
        document["gives"] = {
            name: class_document(given)
            for name, method in methods.items()
            if (given := _given(method)) is not None and given.__name__ not in CLIENTS
        }
    return document


def _public(names: typing.Iterable[str]) -> list[str]:
    return sorted(name for name in names if not name.startswith("_") and name not in dir(Exception))


def _is_for_programs(method: Any, owner: type) -> bool:
    """Return whether `method` is defined in the same module as its class, and is meant to be called by programs."""
    is_own = inspect.isroutine(method) and getattr(method, "__module__", None) == owner.__module__
    return is_own and not _is_of_the_client(method)


def _is_of_the_client(method: Any) -> bool:
    """Return whether `method` is internal. It is if it returns `Steps`, which only a client can execute."""
    return "Steps" in str(getattr(method, "__annotations__", {}).get("return"))


def _set_by_methods(found: type) -> Iterator[str]:
    """Yield the attributes that `__init__` assigns, including those of base classes."""
    for owner in found.__mro__:
        made = vars(owner).get("__init__")
        if owner.__module__.startswith("vaultdb.") and inspect.isfunction(made):
            try:
                tree = ast.parse(textwrap.dedent(inspect.getsource(made)))
            except OSError:  # generated by a decorator, so it has no source
                continue
            for node in ast.walk(tree):
                if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
                    yield node.attr


def _uses(method: Callable[..., Any]) -> list[str]:
    """Return the ways in which a program can use the result of a client method, such as "await" or "with"."""
    function = inspect.unwrap(method)
    if inspect.iscoroutinefunction(function):
        return ["await"]
    if function is not method:
        return ["async with" if inspect.isasyncgenfunction(function) else "with"]
    given = _given(method)
    return [] if given is None else [word for name, word in PROTOCOLS.items() if hasattr(given, name)]


def _given(method: Callable[..., Any]) -> type | None:
    """Return the class of a method's result or, for a context manager, of its `as` target. Return None if that is not
    one of VaultDB's classes.
    """
    function = inspect.unwrap(method)
    hint = typing.get_type_hints(function).get("return")
    if function is not method and not inspect.iscoroutinefunction(function):
        (hint,) = typing.get_args(hint)
    found = typing.get_origin(hint) or hint
    return found if inspect.isclass(found) and found.__module__.startswith("vaultdb.") else None


# Comparing.


def faults(recorded: Document) -> Iterator[str]:
    """Yield a message for each part of the recorded API that programs can no longer import or call as before."""
    for module_name, names in recorded.items():
        module = importlib.import_module(module_name)
        for name, was in names.items():
            where = f"{module_name}.{name}"
            if not hasattr(module, name):
                yield f"{where} is gone"
            elif isinstance(was, list):
                yield from refusals(where, was, getattr(module, name))
            else:
                yield from _class_faults(where, was, getattr(module, name))


def _class_faults(where: str, was: Document, found: Any) -> Iterator[str]:
    if "call" in was:
        yield from refusals(where, was["call"], found)
    unset = {*inspect.get_annotations(found), *_set_by_methods(found)} if inspect.isclass(found) else set()
    methods = was.get("methods", {})
    for name in [*methods, *was["names"]]:
        if not hasattr(found, name) and name not in unset:
            yield f"{where}.{name} is gone"
        elif name in methods:
            yield from refusals(f"{where}.{name}", methods[name], getattr(found, name))
    parents = {one.__name__ for one in found.__mro__} if "parents" in was else set()
    yield from (f"{where} is no {parent} any more" for parent in was.get("parents", ()) if parent not in parents)
    for name, value in was.get("values", {}).items():
        yield from differences(value, getattr(found, name, None), f"{where}.{name}")
    there = {name for name in was.get("used", {}) | was.get("gives", {}) if hasattr(found, name)}
    for name in sorted(there):
        method = getattr(found, name)
        if missing := set(was["used"].get(name, ())) - set(_uses(method)):
            yield f"{where}.{name}() cannot be used with {', '.join(sorted(missing))} any more"
        if name in was["gives"]:
            if (given := _given(method)) is None:
                yield f"{where}.{name}() does not say what it gives"
            else:
                yield from _class_faults(f"{where}.{name}()", was["gives"][name], given)
