"""Records and compares function signatures, as lists of parameters without type annotations.

An example is ["path", "*", "timeout_s=30.0", "codec="]. A default that is not a simple literal is omitted after the
equals sign.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable, Iterator
from inspect import Parameter, Signature
from typing import Any

_PLAIN = (type(None), bool, int, float, str, bytes)


def parameters(called: Callable[..., Any]) -> list[str]:
    written: list[str] = []
    for one in _signature(called).parameters.values():
        if one.kind is Parameter.KEYWORD_ONLY and not any(part.startswith("*") for part in written):
            written.append("*")
        name = str(one).partition(":")[0].partition("=")[0].strip()  # keeps a leading * or **
        default = repr(one.default) if type(one.default) in _PLAIN else ""
        written.append(name if one.default is Parameter.empty else f"{name}={default}")
    if count := sum(one.kind is Parameter.POSITIONAL_ONLY for one in _signature(called).parameters.values()):
        written.insert(count, "/")
    return written


def _signature(called: Callable[..., Any]) -> Signature:
    try:
        return inspect.signature(called)
    except ValueError:  # an exception without an __init__ of its own
        return Signature([Parameter("args", Parameter.VAR_POSITIONAL)])


def refusals(where: str, was: list[str], called: Callable[..., Any]) -> Iterator[str]:
    """Yield a message if the recorded signature `was` is incompatible with the current one.

    A positional call, a keyword call, and a call with only the required arguments must all bind to the same parameters
    as before. The defaults must be unchanged.
    """
    if isinstance(called, type) and called.__init__ is list.__init__ and [*was, "/"] == parameters(list):
        return  # The parameter is positional-only, which early recordings do not show.
    signature = _signature(called)
    unnamed = [_name(part) for part in was[: was.index("/")]] if "/" in was else []
    was = [part for part in was if part != "/"]
    first_named = next((place for place, part in enumerate(was) if part.startswith("*")), len(was))
    by_place = [_name(part) for part in was[:first_named]]
    by_name = [_name(part) for part in was[first_named:] if not part.startswith("*")]
    needed = [part for part in was if not part.startswith("*") and "=" not in part]
    calls: tuple[tuple[list[str], dict[str, None]], ...] = (
        (by_place, dict.fromkeys(by_name)),
        (unnamed, dict.fromkeys([*by_place[len(unnamed) :], *by_name])),
        (unnamed, dict.fromkeys(needed[len(unnamed) :])),
    )
    for places, names in calls:
        if (message := _refusal(signature, places, names)) is not None:
            yield f"{where}({', '.join(was)}): {message}"
            return
    for part in was:
        name, _, default = part.partition("=")
        if default == "None" and repr(signature.parameters[name].default) == "UNBOUNDED":
            continue  # This default means what None does, but lets the client warn about an explicit None.
        if default and signature.parameters[name].default != _value(default):
            yield f"{where}: the default of {name} is {signature.parameters[name].default!r}, and was {default}"


def _value(written: str) -> Any:
    return float(written) if written == "inf" else ast.literal_eval(written)


def _name(written: str) -> str:
    return written.partition("=")[0]


def _refusal(signature: Signature, places: list[str], names: dict[str, None]) -> str | None:
    try:
        reached = signature.bind(*places, **names).arguments
    except TypeError as error:
        return str(error)
    return next(
        (f"{name} is now {actual}" for actual, name in reached.items() if name is not None and name != actual), None
    )
