"""Renders the Python reference from the signatures and docstrings in the source code. generate.py writes the pages."""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from vaultdb import client, errors, testing

FOLDER = "docs/reference"
SIGNATURES = "pyi"
"""The language of the blocks that show signatures. Unlike `python` blocks, they are not programs that a test runs."""
_FIRST = ("Client", "AsyncClient")
_FIXTURES = ("vault", "vault_node", "vault_cluster", "vault_real_node")
_SHOWN_DECORATORS = ("contextmanager", "asynccontextmanager", "classmethod", "staticmethod")
_ABOUT_ASYNCIO = re.compile(r"async|await|cancel|coroutine|event loop|task")
"""Selects the sentences of an asyncio method's docstring that do more than summarise the blocking method."""
_TAPE_DEFINITION = re.compile(r"(?<=tape) \([^()]*sequence of numbered keys\)")
"""Docstrings repeat this for the readers of `help`. The reference links to the guide instead."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


class Definition(NamedTuple):
    """A class, function or variable."""

    name: str
    module: str
    statements: list[ast.stmt]
    """The statement that defines it, or the overloads of a function followed by its implementation."""
    docstring: str


# Reading the source code.


@cache
def _source(module: str) -> tuple[list[str], ast.Module]:
    spec = find_spec(module)
    assert spec is not None, module
    text = Path(str(spec.origin)).read_text(encoding="utf-8")
    return text.splitlines(), ast.parse(text)


def _statements(body: Sequence[ast.stmt]) -> Iterator[ast.stmt]:
    """Yield the statements of a module or class as a type checker sees them."""
    for statement in body:
        if isinstance(statement, ast.If) and ast.unparse(statement.test) == "TYPE_CHECKING":
            yield from statement.body
        else:
            yield statement


def _definitions(module: str, body: Sequence[ast.stmt]) -> dict[str, Definition]:
    """Return what the statements define. The docstring of a variable is the string that follows it."""
    found: dict[str, Definition] = {}
    statements = list(_statements(body))
    for statement, following in zip(statements, [*statements[1:], None], strict=True):
        if isinstance(statement, ast.ClassDef | Function):
            name, docstring = statement.name, ast.get_docstring(statement) or ""
        elif isinstance(statement, ast.Assign | ast.AnnAssign):
            name, docstring = ast.unparse(getattr(statement, "target", None) or statement.targets[0]), ""
            if isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant):
                docstring = inspect.cleandoc(following.value.value)
        else:
            continue
        overloads = found[name].statements if name in found and isinstance(statement, Function) else []
        found[name] = Definition(name, module, [*overloads, statement], docstring)
    return found


@cache
def _find(module: str, name: str) -> Definition | None:
    """Return the definition of a name that a module defines or imports, or None if it is not VaultDB's."""
    body = _source(module)[1].body
    for statement in _statements(body):
        is_ours = isinstance(statement, ast.ImportFrom) and str(statement.module).startswith("vaultdb")
        if is_ours and name in (alias.name for alias in statement.names):
            return _find(statement.module, name)
    return _definitions(module, body).get(name)


def _bases(owner: Definition) -> Iterator[Definition]:
    for base in owner.statements[0].bases:
        found = _find(owner.module, ast.unparse(base).partition("[")[0])
        if found is not None and isinstance(found.statements[0], ast.ClassDef):
            yield found


def members(owner: Definition) -> dict[str, Definition]:
    """Return the public members of a class, with the inherited ones and the attributes that `__init__` sets.

    A constructor without a docstring is internal, so it is left out.
    """
    found = {name: member for base in _bases(owner) for name, member in members(base).items()}
    own = _definitions(owner.module, owner.statements[0].body)
    found |= own
    if constructor := own.get("__init__"):
        for target, attribute in _definitions(owner.module, constructor.statements[-1].body).items():
            if re.fullmatch(r"self\.\w+", target):
                name = target.removeprefix("self.")
                found.setdefault(name, attribute._replace(name=name))
    return {name: one for name, one in found.items() if name[0] != "_" or (name == "__init__" and one.docstring)}


def _has_decorator(one: Definition, name: str) -> bool:
    return name in map(ast.unparse, getattr(one.statements[0], "decorator_list", ()))


def _is_method(one: Definition) -> bool:
    return isinstance(one.statements[0], Function) and not _has_decorator(one, "property")


def _overloads(function: Definition) -> list[ast.stmt]:
    return function.statements[:-1] or function.statements


# Markdown.


def _paragraphs(docstring: str) -> str:
    """Return a docstring as Markdown, in which the paths of the manual's pages are links."""
    parts = re.split(r"(`[^`]*`)", _TAPE_DEFINITION.sub("", docstring))
    parts[::2] = [re.sub(r"[][*]|<(?=\w)", lambda found: f"&#{ord(found[0])};", part) for part in parts[::2]]
    return re.sub(r"docs/(\w+/([\w-]+\.md))", r"[\2](../\1)", "".join(parts))


def _cell(docstring: str) -> str:
    return " ".join(_paragraphs(docstring).split()).replace("|", "\\|")


def _signature(module: str, function: Function) -> str:
    """Return the header of a function as it is formatted in the source code, without a plain `self`."""
    first = function.body[0]
    *lines, last = _source(module)[0][function.lineno - 1 : first.lineno]
    header = textwrap.dedent("\n".join(line.partition("  #")[0] for line in [*lines, last[: first.col_offset]]))
    decorators = [f"@{name}\n" for name in map(ast.unparse, function.decorator_list) if name in _SHOWN_DECORATORS]
    return "".join(decorators) + re.sub(r"\bself(,\s+|(?=\)))", "", header).rstrip().removesuffix(":")


def _declaration(one: Definition) -> str:
    """Return the signatures of a function, or the type of a variable. A type alias is shown with its value."""
    statement = one.statements[0]
    if _has_decorator(one, "property"):
        return f"{one.name}: {ast.unparse(statement.returns)}"
    if isinstance(statement, Function):
        return "\n".join(_signature(one.module, function) for function in _overloads(one))
    if isinstance(statement, ast.AnnAssign):
        return f"{one.name}: {ast.unparse(statement.annotation)}"
    is_alias = one.name[0].isupper()
    return "\n".join(_source(one.module)[0][statement.lineno - 1 : statement.end_lineno]) if is_alias else one.name


def _entry(heading: str, one: Definition) -> Iterator[str]:
    yield from (heading, f"```{SIGNATURES}\n{_declaration(one)}\n```", _paragraphs(one.docstring))


def _listed(names: Iterable[str]) -> str:
    *others, last = (f"`{name}`" for name in names)
    return f"{', '.join(others)} and {last}" if others else last


def _item(code: str, docstring: str) -> str:
    return f"- `{code}`" + f". {' '.join(_paragraphs(docstring).split())}" * bool(docstring)


def _members(owner: Definition, shown: Sequence[Definition]) -> Iterator[str]:
    """Yield a list of the attributes and properties, and an entry for each method."""
    yield "\n".join(_item(_declaration(one), one.docstring) for one in shown if not _is_method(one))
    for method in filter(_is_method, shown):
        yield from _entry(f"### `{owner.name}.{method.name}`", method)


def _section(one: Definition) -> Iterator[str]:
    """Yield the paragraphs that describe a class, function or variable."""
    if not isinstance(one.statements[0], ast.ClassDef):
        yield from _entry(f"## `{one.name}`", one)
        return
    yield from (f"## `{one.name}`", _paragraphs(one.docstring))
    inherited: list[Definition] = []
    for base in _bases(one):
        if base.name in client.__all__:
            inherited += members(base).values()
            yield f"It inherits from [`{base.name}`](#{base.name.lower()})."
    yield from _members(one, [member for member in members(one).values() if member not in inherited])


def _sentences(one: Definition) -> list[str]:
    return re.split(r"(?<=\.) ", " ".join(one.docstring.split()))


def _as_blocking(one: Definition) -> str:
    """Return a member's parameters and result, or its type, in a form that is equal for both kinds of client."""
    if not _is_method(one):
        return _declaration(one)
    forms = []
    for function in _overloads(one):
        is_context = _has_decorator(one, "contextmanager") or _has_decorator(one, "asynccontextmanager")
        result = function.returns.slice if is_context else function.returns
        forms.append(f"{ast.unparse(function.args)} -> {ast.unparse(result)}")
    return "\n".join(forms).replace("Async", "")


def _differences(one: Definition, blocking: Definition) -> Iterator[str]:
    """Yield the paragraphs that say how an asyncio class differs from its blocking counterpart."""
    ours, theirs = members(one), members(blocking)
    assert theirs.keys() <= ours.keys(), f"{one.name} lacks {theirs.keys() - ours.keys()}"
    yield f"## `{one.name}`"
    coroutines = [name for name, member in ours.items() if isinstance(member.statements[0], ast.AsyncFunctionDef)]
    contexts = [name for name in coroutines if _has_decorator(ours[name], "asynccontextmanager")]
    usage = [f"See [`{blocking.name}`](client.md#{blocking.name.lower()})."]
    if awaited := [name for name in coroutines if name not in contexts]:
        usage.append(f"Await {_listed(awaited)}.")
    if contexts:
        usage.append(f"Use {_listed(contexts)} in an `async with` statement.")
    yield textwrap.fill(" ".join(usage), 120)
    if one.docstring != blocking.docstring:  # The first sentence only names the counterpart.
        yield textwrap.fill(_paragraphs(" ".join(_sentences(one)[1:])), 120)

    notes, changed = [], []
    for name, member in ours.items():
        if name not in theirs or _as_blocking(member) != _as_blocking(theirs[name]):
            changed.append(member)
            continue
        own = [sentence for sentence in _sentences(member) if sentence not in _sentences(theirs[name])]
        if note := " ".join(filter(_ABOUT_ASYNCIO.search, own)):
            notes.append(_item(name, note))
    yield "\n".join(notes)
    yield from _members(one, changed)


def _page(title: str, notice: str, introduction: str, definitions: Sequence[Definition], *end: str) -> str:
    contents = ", ".join(f"[`{one.name}`](#{one.name.lower()})" for one in definitions) if len(definitions) > 1 else ""
    paragraphs = [f"# {title}", notice, textwrap.fill(introduction, 120, break_on_hyphens=False), contents]
    for one in definitions:
        blocking = _find(client.__name__, one.name.removeprefix("Async")) if one.name.startswith("Async") else None
        paragraphs += _differences(one, blocking) if blocking else _section(one)
    return "\n\n".join(filter(None, [*paragraphs, *end])) + "\n"


def _subclasses_of_errors() -> list[str]:
    """Return a table of the exceptions, and a section for each one whose docstring has several paragraphs."""
    rows = ["| exception | base class | `code` | HTTP status | meaning |", "|---|---|---|---|---|"]
    sections, fatal = [], []
    for name, error in vars(errors).items():
        if inspect.isclass(error) and issubclass(error, errors.Fatal):
            fatal.append(name)
        elif inspect.isclass(error) and issubclass(error, errors.VaultError) and error is not errors.VaultError:
            bases = ", ".join(f"`{base.__name__}`" for base in error.__bases__)
            summary, _, details = inspect.cleandoc(error.__doc__ or "").partition("\n\n")
            shown = f"[`{name}`](#{name.lower()})" if details else f"`{name}`"
            rows.append(f"| {shown} | {bases} | `{error.code}` | {error.http_status} | {_cell(summary)} |")
            if details:
                sections += [f"### `{name}`", _paragraphs(details)]
    exits = f"{_listed(fatal)} end a process of a node with an [exit code](../operating/failures.md#exit-codes)."
    return ["## Subclasses", "\n".join(rows), textwrap.fill(exits, 120, break_on_hyphens=False), *sections]


# The pages.


def _named(module: str, *names: str) -> list[Definition]:
    found = [_find(module, name) for name in names]
    assert None not in found, f"{module} does not define all of {names}"
    return [one for one in found if one is not None]


def contents() -> dict[str, list[Definition]]:
    """Return the definitions on each page, by the page's name."""
    names = sorted(client.__all__, key=lambda name: (name not in _FIRST, name.isupper(), name))
    return {
        "client": _named(client.__name__, *(name for name in names if not name.startswith("Async"))),
        "async-client": _named(client.__name__, *(name for name in names if name.startswith("Async"))),
        "admin": _named("vaultdb.client.admin", "ClusterAdmin"),
        "errors": _named(errors.__name__, "VaultError"),
        "testing": [*_named(testing.__name__, *testing.__all__), *_named("vaultdb.testing.plugin", *_FIXTURES)],
    }


_INTRODUCTIONS = {
    "client": (
        "Python reference: the client",
        "Import these names from `vaultdb.client`. The [guide](../developing/client.md) explains them with examples,"
        " and the [asyncio classes](async-client.md), the [exceptions](errors.md) and"
        " [tapes](../developing/tapes.md) have their own pages. `V` is the type of the values, which the client's"
        " codec determines. Use a method that is marked `@contextmanager` in a `with` statement.",
    ),
    "async-client": (
        "Python reference: asyncio",
        "Import these names from `vaultdb.client`. This page lists only how they differ from the blocking classes. A"
        " method returns the asyncio version of a class if there is one. Use `async for` and `async with` instead of"
        " `for` and `with`, and also await `BatchBuilder.send`, `Lease.release` and `Lease.keep_alive`. The"
        " [guide](../developing/client.md#asyncio) has an example.",
    ),
    "admin": (
        "Python reference: administration",
        "`ClusterAdmin`, from `vaultdb.client.admin`, manages members, tokens and backups from a program, as the"
        " `vaultdb` command does. For example, `ClusterAdmin([('127.0.0.1', 11000)], timeout_s=10).members()` lists"
        " the members of the local cluster. A `Document` is the JSON body of an [HTTP request or"
        " response](../developing/http.md#routes), as a dictionary. For a secure cluster, pass a `token`, and"
        " `trust=vaultdb.tls.Trust(ca_file)` with the path of the CA certificate.",
    ),
    "errors": (
        "Python reference: exceptions",
        "Import these names from `vaultdb.errors`. The base class tells you whether a write has happened. `code` is"
        " an error's stable name, and `retry_after_s` says how long to wait before a"
        " retry. If a command has failed, `revision` is the store's revision at that time, and `replayed` is true if"
        " the error is the stored result of an earlier attempt. The"
        " [guide](../developing/client.md#errors-and-retries) explains how the client retries.",
    ),
    "testing": (
        "Python reference: testing",
        "Import the two classes from `vaultdb.testing`. The functions are pytest fixtures, which need no import."
        " [Testing your program](../developing/testing.md) has examples.",
    ),
}


def pages(notice: str) -> dict[str, str]:
    """Return the text of every page, by its path. `notice` tells the reader that the page is generated."""
    found = {}
    for name, definitions in contents().items():
        title, introduction = _INTRODUCTIONS[name]
        end = _subclasses_of_errors() if name == "errors" else []
        found[f"{FOLDER}/{name}.md"] = _page(title, notice, introduction, definitions, *end)
    return found
