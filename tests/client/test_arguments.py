"""Passes unusual but plausible values for every parameter of the client's public surface.

- A call has the same result and effect, or the same refusal, on both ports and in memory.
- A value that stands for a plain one, as an enum member or a NumPy scalar does, acts like that plain value.
- A transport receives only plain values.

CI tries two values for each parameter, and `make test-release` tries all.
A parameter with a new name fails the test until `ordinary_arguments` has a value for it.
"""

import asyncio
import dataclasses
import inspect
import io
import itertools
import random
import uuid
from collections.abc import Mapping
from contextlib import AsyncExitStack
from datetime import datetime
from decimal import Decimal
from enum import Enum, IntEnum
from pathlib import PurePosixPath

import numpy as np
import pytest

import vaultdb.client
from tests.client.transports import AsyncNativeOnlyPool, NativeOnlyPool, know_no_ports, know_ports, use_transport
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.client import BYTES, DECIMAL, JSON, Bounded, Comparison, Key, Lease, Operation
from vaultdb.client._core.sending import executor
from vaultdb.client._transport import http_format, native_format
from vaultdb.errors import BadRequest, Taken, VaultError
from vaultdb.testing import MemoryNode

LONG_S = 600
FIRST_REVISION = 1_000
"""The nodes begin at this revision, so that revisions can be told from the other numbers in a result."""
OPERATORS = ("__getitem__", "__contains__", "__eq__", "__ne__", "__lt__", "__le__", "__gt__", "__ge__")
PLAIN = (str, int, bytes, bool, Decimal, type(None))
_folders = (f"f{number:06}/" for number in itertools.count())


def member(value):
    """Return a member of an enum such as `class Setting(str, Enum)`, which is formatted as "Setting.MEMBER"."""
    return Enum("Setting", {"MEMBER": value}, type=type(value)).MEMBER


# The parameters and their values.


def parameters_of(function):
    return [one for one in [*inspect.signature(function).parameters.values()][1:] if one.name not in ("args", "kwargs")]


def public_parameters():
    """Yield (class, method, parameter). The asynchronous classes are called with the same parameters."""
    for name in vaultdb.client.__all__:
        kind = getattr(vaultdb.client, name)
        if not inspect.isclass(kind) or name.startswith("Async") or name == "TextFile":
            continue
        if issubclass(kind, tuple) or dataclasses.is_dataclass(kind):
            continue
        for method, function in inspect.getmembers(kind, inspect.isfunction):
            is_operator = method in OPERATORS and function.__module__.startswith("vaultdb")
            if is_operator or not method.startswith("_") or (method == "__init__" and kind in (Client, Key)):
                yield from ((name, method, one.name) for one in parameters_of(function))


def ordinary_arguments(folder, revision):
    """Return a valid argument for each name of a parameter. `Trial.run` adds those that need a request."""
    key = f"{folder}a"
    return {
        **dict.fromkeys(["key", "keys", "values"], key),
        **dict.fromkeys(["name", "owner", "candidate"], "book"),
        **dict.fromkeys(["ttl_s", "wait_s", "timeout_s", "age_s", "max_delay_s", "max_staleness_s"], LONG_S),
        **dict.fromkeys(["revision", "if_revision", "from_revision", "to_revision", "moment"], revision),
        **dict.fromkeys(["limit", "count", "by", "min", "max", "through", "number", "other", "default"], 2),
        **dict.fromkeys(["reverse", "keys_only", "conflate", "everything", "once", "force", "joint_puts"], True),
        **dict.fromkeys(["on_change", "on_lost", "function"], lambda *_: None),
        **dict.fromkeys(["then", "otherwise"], Key(key).delete()),
        **dict.fromkeys(["cacert", "cert", "token"], ""),
        "token_file": None,
        "tracing": False,
        "prefix": f"{folder}t/",
        "start": f"{folder}t/{2:020}",
        "end": f"{folder}t/{3:020}",
        "to": revision - 1,
        "value": b"5",
        "separator": "0",
        "read": "session",
        "codec": BYTES,
        "compare": Key(key).exists,
        "file": io.StringIO(),
    }


EQUIVALENT = {
    str: {"enum": member, "numpy": np.str_},
    bytes: {"enum": member, "numpy": np.bytes_, "bytearray": bytearray, "memoryview": memoryview},
    int: {"enum": member, "IntEnum": lambda one: IntEnum("Size", {"ONE": one}).ONE, "numpy": np.int32},
    bool: {"numpy": np.bool_, "int": int},
}
"""For each plain type, the conversions that must not change what a call does."""
SIMILAR = {
    str: {"bytes": str.encode, "path": PurePosixPath},
    bytes: {"str": bytes.decode},
    int: {"float": float, "float32": np.float32, "float64": np.float64, "Decimal": Decimal, "str": str},
}
CONSTANTS = [0, 0.0, np.int64(0), False, np.False_, True, -1, None, "", b"", "false", float("nan")]
BOUNDS = [Bounded(one) for one in (member(500), np.int64(500), 500.0, "500", 0.5, 0, False, True, -1, None, 2**64)]


def other_conversions(parameter, kind):
    """Return the conversions whose result may also be refused, or mean something else."""
    constants = CONSTANTS + BOUNDS if parameter == "read" else CONSTANTS
    if parameter.endswith("_s"):  # Whether a call succeeds in a second, or in no time, depends on the machine.
        constants = [one for one in constants if one is not True and (one not in (0, -1) or parameter == "ttl_s")]
    elif parameter == "nodes":  # These would select other nodes than those of the test.
        constants = [one for one in constants if not isinstance(one, str | None)]
    elif parameter == "file":  # A string would create a file in the working directory.
        constants = [one for one in constants if not isinstance(one, str)]
    elif parameter in ("key", "prefix"):  # Outside the folder, a key or a tape has a history from earlier trials.
        constants = [one for one in constants if one != "false"]
    elif kind is int and parameter != "revision":  # A mirror would wait for these revisions.
        constants = [*constants, 2**63, 2**64]
    return SIMILAR.get(kind, {}) | {repr(one): lambda _, one=one: one for one in constants}


# Making one call.


async def done(result):
    return await result if inspect.isawaitable(result) else result


class Trial:
    """One call on fresh keys, with ordinary arguments, of which one is converted."""

    def __init__(self, client, case, convert):
        self.client, self.convert = client, convert
        self.subject, self.method, self.parameter = case
        self.folder, self.stack = next(_folders), AsyncExitStack()
        self.is_refused_by_client = False

    async def outcome(self):
        """Return the result or the type of the error, and what is stored afterwards."""
        client, tape = self.client, Key(f"{self.folder}t/")
        writes = [Key(f"{self.folder}a").put(b"1"), tape.append(b"1"), tape.append(b"2"), tape.append(b"3")]
        self.revision = (await done(client.txn(then=writes))).revision
        self.ordinary = ordinary_arguments(self.folder, self.revision)
        try:
            async with self.stack:
                result = await self.run()
        except (VaultError, KeyError) as error:
            self.is_refused_by_client = isinstance(error, BadRequest) and not error.is_answer
            result = type(error)
        except (AttributeError, TypeError) as error:
            if self.parameter not in ("file", "cacert"):  # The standard library refuses what is no file or path.
                raise
            result = type(error)
        stored = (await done(client.snapshot())).values
        await done(client.delete_range(everything=True))
        rules = await done(client.retention()) if "retention" in self.method else []
        for rule in rules:
            await done(client.remove_retention(rule.prefix))
        return self.comparable([result, stored, rules])

    async def enter(self, block):
        if hasattr(block, "__aenter__"):
            return await self.stack.enter_async_context(block)
        return self.stack.enter_context(block)

    async def consumer(self):
        consumer = await self.enter(self.client.consume(self.ordinary["prefix"], "reader", ttl_s=LONG_S))
        await done(consumer.poll(2))
        return consumer

    async def run(self):
        client, ordinary = self.client, self.ordinary
        if self.parameter == "lease":
            ordinary["lease"] = (await self.enter(client.lease(LONG_S))).id
        if self.method == "require":
            ordinary["lock"] = await self.enter(client.lock("book", ttl_s=LONG_S))
        if self.method == "advance":
            ordinary["consumer"] = await self.consumer()
        if self.method == "remove_retention":
            await done(client.set_retention(ordinary["prefix"]))
        if self.subject == "Transaction":
            return await done(client.transact(self.call_in_transaction))
        if self.method == "__init__":
            ordinary["nodes"] = client._calls.executor.nodes.all[0].name
            return await self.used(self.call(Key if self.subject == "Key" else type(client)))
        subject = await done(
            {
                "Client": lambda: client,
                "Key": lambda: Key(ordinary["prefix" if self.method == "append" else "key"], codec=BYTES),
                "Operand": lambda: Key(ordinary["key"], codec=DECIMAL).value,
                "HistoricalView": lambda: client.at(self.revision),
                "ChangeIterator": lambda: client.changes(self.folder, from_revision=self.revision),
                "BatchBuilder": lambda: self.enter(client.batch()),
                "Feed": lambda: self.enter(client.feed()),
                "Mirror": lambda: self.enter(client.mirror(self.folder)),
                "Lease": lambda: self.enter(client.lease(LONG_S)),
                "Lock": lambda: self.enter(client.lock("book", ttl_s=LONG_S)),
                "Consumer": self.consumer,
            }[self.subject]()
        )
        if self.method in ("__ne__", "__gt__", "__ge__"):  # The other three operators compare the value.
            subject = Key(ordinary["key"]).revision
        return await self.used(self.call(getattr(subject, self.method)))

    def call_in_transaction(self, tx):
        result = self.call(getattr(tx, self.method))
        return result.get(self.ordinary["key"]) if self.method == "using" else result

    def call(self, function):
        positional, named = [], {}
        always = (self.parameter, "nodes", "prefix", "from_revision", "to", "through", "force", "then", "codec")
        always += () if self.parameter == "lease" else ("ttl_s",)
        for one in parameters_of(getattr(getattr(vaultdb.client, self.subject), self.method)):
            if one.name in always or one.default is one.empty:
                assert one.name in self.ordinary
                value = self.ordinary[one.name]
                if one.name == self.parameter:
                    self.kind, value = type(value), self.convert(value)
                value = [value] if one.name == "keys" else {value: b"5"} if one.name == "values" else value
                if one.kind in (one.POSITIONAL_ONLY, one.VAR_POSITIONAL):
                    positional.append(value)
                else:
                    named[one.name] = value
        return function(*positional, **named)

    async def used(self, result):
        """Use the object that a call has returned, because many arguments have no effect before that."""
        result, client, key = await done(result), self.client, self.ordinary["key"]
        if self.method != "using" and (hasattr(result, "__enter__") or hasattr(result, "__aenter__")):
            result = await self.enter(result)
        if isinstance(result, Key):
            return await done(client.txn(result.missing, then=[result.increment(), result.get()]))
        if isinstance(result, Comparison):
            return await done(client.txn(result, then=Key(key).delete()))
        if isinstance(result, Operation):
            return await done(client.txn(then=result))
        if isinstance(result, Lease):
            return result.ttl_s, await done(client.snapshot("lock/"))
        match type(result).__name__.removeprefix("Async"):
            case "Client" | "HistoricalView":
                return await done(result.get(key))
            case "Mirror":
                return dict(result)
            case "Feed":
                return result.put(key, b"5")
            case "Consumer":
                return await done(result.poll(wait_s=0)), await done(client.consumers())
            case "WatchIterator":
                if self.parameter == "from_revision":  # The watch may have begun after the first write.
                    await done(client.append(self.ordinary["prefix"], b"4"))
                return (await anext(result) if hasattr(result, "__anext__") else next(result)).changes
            case "ScanIterator" | "ChangeIterator":
                return [one async for one in result] if hasattr(result, "__anext__") else list(result)
        return result

    def comparable(self, value):
        """Remove what differs between two trials: the folder, the times, and the first revision."""
        if isinstance(value, vaultdb.client.PendingResult):
            value = value.value
        if dataclasses.is_dataclass(value):
            value = [getattr(value, field.name) for field in dataclasses.fields(value)]
        if isinstance(value, Mapping):
            value = list(value.items())
        if isinstance(value, list | tuple):
            return [self.comparable(one) for one in value]
        if isinstance(value, str):
            return value.replace(self.folder, "")
        if type(value) is int and FIRST_REVISION <= value < 2**32:
            return f"revision {value - self.revision:+}"
        return None if isinstance(value, datetime) else value


# The property.


@pytest.fixture(scope="module")
def addresses():
    """The real node is not the shared one, which discards its history at moments that a test cannot predict."""
    with PatientCluster(1) as cluster, MemoryNode() as memory:
        real = f"127.0.0.1:{cluster.base_port}"
        for address in (real, memory.address):
            with Client(address) as client, client.batch() as batch:
                for _ in range(FIRST_REVISION):
                    batch.put("old", b"")
                batch.delete("old")
        yield {"memory": memory.address, "http": real, "native": real}


def leaves(value):
    if isinstance(value, Mapping):
        value = list(value.items())
    return [leaf for one in value for leaf in leaves(one)] if isinstance(value, list | tuple) else [value]


@pytest.fixture
def sent_types(monkeypatch):
    """The types of the values in all requests that are encoded for either port."""
    found = set()

    def recording(encode):
        return lambda request: found.update(map(type, leaves(request))) or encode(request)

    for encoders in (http_format._ENCODERS, native_format._ENCODERS):
        for kind, encode in list(encoders.items()):
            monkeypatch.setitem(encoders, kind, recording(encode))
    return found


def connect(kind, way, address, method):
    client = kind(address)
    (know_ports if way == "native" else know_no_ports)(client)
    if way == "native" and method != "watch":  # A watch that is refused on the Redis port is repeated over HTTP.
        pool = NativeOnlyPool if kind is Client else AsyncNativeOnlyPool
        use_transport(client, pool(client._transport._trust, client._transport._login))
    return client


async def check_parameter(kind, case, addresses, is_sample):
    async with AsyncExitStack() as stack:
        clients = {way: connect(kind, way, address, case[1]) for way, address in addresses.items()}
        for client in clients.values():
            stack.push_async_callback(lambda client=client: done(client.close()))
            await done(client.delete_range(everything=True))
        plain = Trial(clients["memory"], case, lambda value: value)
        expected = await plain.outcome()
        assert not inspect.isclass(expected[0]), "the ordinary arguments are refused"
        equivalent = EQUIVALENT.get(plain.kind, {})
        conversions = [*equivalent.items(), *other_conversions(plain.parameter, plain.kind).items()]
        if is_sample:
            conversions = [conversions[0], random.Random(f"{kind} {case}").choice(conversions[1:])]
        for label, convert in conversions:
            first = Trial(clients["memory"], case, convert)
            found = await first.outcome()
            assert label not in equivalent or found == expected, label
            for way in () if first.is_refused_by_client else ("http", "native"):
                assert await Trial(clients[way], case, convert).outcome() == found, f"{label} over {way}"


@pytest.mark.long
@pytest.mark.parametrize("values", ["sample", pytest.param("all", marks=pytest.mark.release)])
@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize("case", list(public_parameters()), ids=".".join)
def test_an_argument_has_one_meaning(case, kind, values, addresses, sent_types, monkeypatch):
    # On a busy machine, a short attempt would time out, and the client would then switch to the other port.
    monkeypatch.setattr(executor, "ATTEMPT_TIMEOUT_S_MIN", PATIENCE_S)
    monkeypatch.setattr(executor, "ATTEMPT_TIMEOUT_S_MAX", PATIENCE_S)
    asyncio.run(check_parameter(kind, case, addresses, values == "sample"))
    assert str in sent_types
    assert not sent_types.difference(PLAIN)


# What particular values mean.


@pytest.mark.parametrize("parameter", ["prefix", "start", "end"])
def test_a_range_boundary_that_is_false_but_not_a_str_is_refused(any_client, parameter):
    any_client.append("tape/", b"fill")
    for value in (0, 0.0, False, np.int64(0), b"", ()):
        with pytest.raises(BadRequest, match=f"{parameter} must be a str"):
            any_client.delete_range(**{"prefix": "tape/", parameter: value}, everything=True)
    for value in (None, ""):
        assert len(list(any_client.scan(**{"prefix": "tape/", parameter: value}))) == 1


@pytest.mark.parametrize(
    ("name", "others"),
    [
        ("book", [b"book", bytearray(b"book"), memoryview(b"book"), np.bytes_(b"book"), member("book")]),
        ("7", [7, 7.0, np.int64(7), np.float32(7), Decimal("7.00"), member(7), b"7"]),
        ("7.5", [7.5, np.float64(7.5), Decimal("7.5")]),
    ],
)
def test_equal_names_are_one_lock(any_client, name, others):
    with any_client.lock(name, ttl_s=LONG_S), any_client.elect(name, "first", ttl_s=LONG_S):
        for other in others:
            with pytest.raises(Taken), any_client.lock(other, wait_s=0):
                pass
            with pytest.raises(Taken), any_client.elect(other, "second", wait_s=0):
                pass


def test_other_lock_names_have_the_keys_of_earlier_releases(any_client):
    job = Enum("Job", ["REPORT"]).REPORT
    for name in (0, 2**70, 7.5, np.nan, np.inf, True, None, b"\xff", uuid.UUID(int=7), ("account", 7), job):
        with any_client.lock(name, ttl_s=LONG_S) as lock:
            assert lock.key == f"lock/{name}"


def test_a_consumer_named_by_an_enum_keeps_the_position_that_an_earlier_release_stored(any_client):
    for value in (b"booked", b"new"):
        any_client.append("tape/", value)
    any_client.put("consumer/Setting.MEMBER/tape/", b"1")
    with any_client.consume("tape/", member("billing"), ttl_s=LONG_S) as consumer:
        assert [entry.value for entry in consumer.poll()] == [b"new"]
        assert list(any_client.snapshot("lock/").values) == ["lock/consumer/Setting.MEMBER/tape/"]
        consumer.commit()
    assert any_client.snapshot("consumer/").values == {"consumer/Setting.MEMBER/tape/": b"2"}


def test_get_many_returns_the_programs_own_keys(any_client):
    key = member("a")
    view = any_client.at(any_client.put(key, b"1"))
    for read in (any_client.get_many, view.get_many, lambda keys: any_client.transact(lambda tx: tx.get_many(keys))):
        assert [one.name for one in read(iter([key, "missing", key]))] == ["MEMBER"]


def test_a_key_that_is_an_enum_member_keeps_its_codec(any_client):
    cash, tape = Key(member("cash"), codec=DECIMAL), Key(member("tape/"), codec=JSON)
    any_client.txn(
        then=[cash.put(Decimal("1.5")), cash.increment(), cash.increment(member(Decimal(1))), tape.append([])]
    )
    assert any_client.snapshot().values == {"cash": b"3.5", f"tape/{1:020}": b"[]"}


@pytest.mark.parametrize("unit", ["ns", "s"])
def test_a_numpy_duration_is_not_taken_for_seconds(unit):
    with pytest.raises(BadRequest, match="number of seconds"):
        Key("a").put(b"", ttl_s=np.timedelta64(5, unit))
