"""Commands for hashes. A hash is a JSON value (kv/encoding/hashes.py) until it outgrows a threshold, and a tree from
then on.
"""

from __future__ import annotations

from functools import partial
from itertools import chain

from vaultdb import limits
from vaultdb.api.resp.arguments import Arguments, parse_integer, parse_sample
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.commands.newer_options import refuse_newer_option
from vaultdb.api.resp.commands.strings import add_floats, parse_float
from vaultdb.api.resp.datatypes.access import (
    check_elements,
    delete_keys,
    in_order,
    open_collection,
    put_items,
    random_items,
    read_items,
    read_values,
)
from vaultdb.api.resp.datatypes.scanning import parse_cursor, scan_options, scan_tree
from vaultdb.api.resp.replies import (
    OK,
    OVERFLOW,
    CommandError,
    LimitExceeded,
    PairsReply,
    Reply,
    ReplyLimit,
    wrong_arity,
)
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.btree.collection import Collection
from vaultdb.btree.pages import leaf
from vaultdb.btree.tree import Tree
from vaultdb.errors import shown
from vaultdb.kv import commands
from vaultdb.kv.encoding.hashes import Fields, RedisHash
from vaultdb.runtime.logs import logger

_NOT_AN_INTEGER = "ERR hash value is not an integer"


def _open(buffer: TxnBuffer, key: bytes) -> RedisHash | Collection:
    """Return the key's hash, which is empty if the key is missing. Raises CommandError if the value is not a hash."""
    return buffer.hash(key) or open_collection(buffer, key, "hash")


def _fields(buffer: TxnBuffer, key: bytes) -> Fields | Tree:
    """Return the fields of a hash, which the caller must not change or keep."""
    found = _open(buffer, key)
    return found.fields if isinstance(found, RedisHash) else found.trees[0]


def _store_fields(buffer: TxnBuffer, key: bytes, changes: Fields) -> int:
    """Set fields, and return how many of them are new."""
    found = _open(buffer, key)
    if isinstance(found, RedisHash):
        count = len(found.fields)
        if found.update(changes, buffer.hash_bytes_max if buffer.has_collections else limits.VALUE_BYTES_MAX):
            buffer.put_hash(key, found)
            return len(found.fields) - count
        found = _as_tree(buffer, key, found.fields)
    check_elements([*changes, *changes.values()])
    count = len(changes) - len(put_items(found.trees[0], changes))
    buffer.put_collection(key, found)
    return count


def _as_tree(buffer: TxnBuffer, key: bytes, fields: Fields) -> Collection:
    if not buffer.has_collections:
        raise LimitExceeded(
            f"ERR the hash would exceed the size limit of {limits.VALUE_BYTES_MAX} bytes; run `vaultdb cluster upgrade`"
            " to allow larger hashes"
        )
    if fields:
        logger("api.redis").info("a hash is outgrowing JSON; HTTP reads and watches will see a summary", key=shown(key))
    converted = buffer.new_collection("hash")
    converted.trees[0].extend(in_order(converted.source, fields.items()))
    return converted


def _hset(buffer: TxnBuffer, arguments: Arguments, name: str = "hset") -> int:
    key, *pairs = arguments
    if len(pairs) % 2:
        raise wrong_arity(name)
    return _store_fields(buffer, key, dict(zip(pairs[::2], pairs[1::2], strict=True)))


def _hmset(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    _hset(buffer, arguments, "hmset")
    return OK


def _hsetnx(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    return _hset(buffer, arguments) if _hget(buffer, arguments) is None else 0


def _hdel(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, *names = arguments
    found = _open(buffer, key)
    if isinstance(found, RedisHash):
        if count := found.remove(names):
            buffer.put_hash(key, found)
    elif count := delete_keys(found.trees[0], names):
        buffer.put_collection(key, found)
    return count


def _hget(buffer: TxnBuffer, arguments: Arguments) -> bytes | None:
    return _fields(buffer, arguments[0]).get(arguments[1])


def _hmget(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    fields, names = _fields(buffer, arguments[0]), arguments[1:]
    if isinstance(fields, dict):
        return list(map(fields.get, names))
    return list(map(ReplyLimit().check, map(fields.get, fields.prefetched(names))))


def _hgetall(buffer: TxnBuffer, arguments: Arguments) -> Fields:
    fields = _fields(buffer, arguments[0])
    return dict(fields if isinstance(fields, dict) else read_items(fields, 0, len(fields)))


def _hkeys(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    fields, limit = _fields(buffer, arguments[0]), ReplyLimit()
    return list(fields) if isinstance(fields, dict) else [limit.check(name) for name, _ in fields.items()]


def _hvals(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    fields = _fields(buffer, arguments[0])
    return list(fields.values()) if isinstance(fields, dict) else read_values(fields, 0, len(fields))


def _hincrby(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    delta, old = parse_integer(arguments[2]), _hget(buffer, arguments)
    total = parse_integer(b"0" if old is None else old, _NOT_AN_INTEGER) + delta
    if not commands.INTEGER_MIN <= total <= commands.INTEGER_MAX:
        raise CommandError(OVERFLOW)
    _store_fields(buffer, arguments[0], {arguments[1]: b"%d" % total})
    return total


def _hincrbyfloat(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    delta, old = parse_float(arguments[2]), _hget(buffer, arguments)
    total = add_floats(parse_float(b"0" if old is None else old, "ERR hash value is not a float"), delta)
    _store_fields(buffer, arguments[0], {arguments[1]: total})
    return total


def _hrandfield(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    count, with_values = parse_sample(arguments[1:], b"WITHVALUES")
    fields = _fields(buffer, arguments[0])
    if isinstance(fields, dict):
        fields = Tree(leaf(b"", list(fields), list(fields.values())), buffer.new_collection("hash").source)
    items = chain.from_iterable(random_items(buffer, fields, count, with_values))
    reply = PairsReply(items) if with_values else list(items)
    return reply if len(arguments) > 1 else next(iter(reply), None)


def _hscan(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    """HSCAN. It returns all matching fields of a JSON hash in one reply."""
    key, cursor, *options = arguments
    for option in options[::2]:
        refuse_newer_option("hscan", option.upper())
    number, fields = parse_cursor(cursor), _fields(buffer, key)
    if isinstance(fields, dict):
        pattern, _, _ = scan_options(options if fields else [])
        cursor, items = b"0", pattern.select(fields.items())
    else:
        cursor, items = scan_tree(key, number, fields, options)
    return [cursor, list(chain.from_iterable(items))]


_command = partial(KeyCommand, group="hash")


COMMANDS = (
    _command("hset key (field value)+", "Set fields", _hset, writes=True),
    _command("hmset key (field value)+", "Set fields", _hmset, writes=True),
    _command("hsetnx key field value", "Set a field if it does not exist", _hsetnx, writes=True),
    _command("hget key field", "Get the value of a field", _hget),
    _command("hmget key field+", "Get the values of several fields", _hmget),
    _command("hgetall key", "Get all fields and their values", _hgetall),
    _command("hdel key field+", "Delete fields", _hdel, writes=True),
    _command("hlen key", "Count the fields", lambda buffer, arguments: len(_fields(buffer, arguments[0]))),
    _command("hstrlen key field", "Get the length of a field's value",
        lambda buffer, arguments: len(_hget(buffer, arguments) or b"")),
    _command("hexists key field", "Check whether a field exists",
        lambda buffer, arguments: int(_hget(buffer, arguments) is not None)),
    _command("hkeys key", "Get the names of all fields", _hkeys),
    _command("hvals key", "Get the values of all fields", _hvals),
    _command("hrandfield key [count [WITHVALUES]]", "Get random fields",
        _hrandfield, plan=lambda _: None),  # Only a transaction can divide a large sample into time slices.
    _command("hincrby key field increment", "Add an integer to a field", _hincrby, writes=True),
    _command("hincrbyfloat key field increment", "Add a decimal number to a field",
        _hincrbyfloat, writes=True),
    _command("hscan key cursor [MATCH pattern] [COUNT count]", "List the fields that match a pattern", _hscan),
)  # fmt: skip
