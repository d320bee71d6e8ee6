"""Commands about whole keys, whatever their values are."""

from __future__ import annotations

from vaultdb.api.resp.arguments import Arguments, integer
from vaultdb.api.resp.commands.hashes import type_of
from vaultdb.api.resp.plans import Change, Look
from vaultdb.api.resp.replies import OK, SYNTAX, Refusal, Reply, simple
from vaultdb.api.resp.session import database_of
from vaultdb.api.resp.table import Parts, command
from vaultdb.api.resp.views import View
from vaultdb.kv import commands


def _delete(arguments: Arguments) -> Change:
    return Change(commands.delete(arguments), lambda result: result.keys)


def _delete_in(view: View, arguments: Arguments) -> Reply:
    return sum(map(view.delete, arguments))


def _exist(arguments: Arguments) -> Look:
    return Look(arguments, lambda values: sum(found is not None for found in values.found))


def _exist_in(view: View, arguments: Arguments) -> Reply:
    return sum(view.peek(key) is not None for key in arguments)


def _type(view: View, arguments: Arguments) -> Reply:
    found = view.hash(arguments[0])
    return simple("string" if found is None else "hash" if found.fields else "none")


def _move(view: View, source: bytes, target: bytes, *, replaces: bool, keeps: bool) -> bool:
    item = view.get(source)
    if item is None:
        raise Refusal("ERR no such key")
    if source == target:
        return replaces
    if not replaces and view.get(target) is not None:
        return False
    view.put(target, item)
    if not keeps:
        view.delete(source)
    return True


def _rename(view: View, arguments: Arguments) -> Reply:
    _move(view, *arguments, replaces=True, keeps=False)
    return OK


def _rename_if_free(view: View, arguments: Arguments) -> Reply:
    return int(_move(view, *arguments, replaces=False, keeps=False))


def _copy(view: View, arguments: Arguments) -> Reply:
    source, target, *options = arguments
    is_replacing, rest = False, iter(options)
    for option in rest:
        if option.upper() == b"REPLACE":
            is_replacing = True
        elif option.upper() == b"DB" and (number := next(rest, None)) is not None:
            database_of(number)  # all have the same keys
        else:
            raise Refusal(SYNTAX)
    if source == target:
        raise Refusal("ERR source and destination objects are the same")
    if view.get(source) is None:
        return 0
    return int(_move(view, source, target, replaces=is_replacing, keeps=True))


def _encoding(view: View, arguments: Arguments) -> Reply:
    """As Redis would keep such a value."""
    value = view.value(arguments[0])
    if value is None:
        return None
    if type_of(value) == b"hash":
        return b"hashtable"
    try:
        integer(value)
    except Refusal:
        return b"embstr" if len(value) <= _EMBEDDED_BYTES_MAX else b"raw"
    return b"int"


def _no_history(_: View, __: Arguments) -> Reply:
    raise Refusal("ERR no node keeps when or how often a key is read")


def _usage(view: View, arguments: Arguments) -> Reply:
    """What the key and its value have; SAMPLES changes nothing."""
    value = view.value(arguments[0])
    return None if value is None else len(arguments[0]) + len(value)


_EMBEDDED_BYTES_MAX = 44
_OBJECT = Parts(
    "object",
    {
        "ENCODING key": _encoding,
        "REFCOUNT key": lambda view, arguments: None if view.value(arguments[0]) is None else 1,
        "IDLETIME key": _no_history,
        "FREQ key": _no_history,
    },
)
_MEMORY = Parts("memory", {"USAGE key [SAMPLES count]": _usage})

COMMANDS = (
    command("del key+", "Delete keys", group="generic", writes=True, plan=_delete, act=_delete_in),
    command("unlink key+", "Delete keys", group="generic", writes=True, plan=_delete, act=_delete_in),
    command("exists key+", "How many of the keys there are", group="generic", plan=_exist, act=_exist_in),
    command("touch key+", "How many of the keys there are", group="generic", plan=_exist, act=_exist_in),
    command("type key", "The kind of a value", group="generic", act=_type),
    command("object", "How Redis would keep a value", group="generic", parts=_OBJECT, act=_OBJECT),
    command("memory", "The size of a key", group="server", parts=_MEMORY, act=_MEMORY),
    command("rename key newkey", "Give a key another name", group="generic", writes=True, act=_rename),
    command("renamenx key newkey", "The same if that name is free", group="generic", writes=True, act=_rename_if_free),
    command("copy source destination [DB destination-db] [REPLACE]", "Copy a key with its ttl",
        group="generic", writes=True, act=_copy),
)  # fmt: skip
