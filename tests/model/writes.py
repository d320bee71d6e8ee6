"""The writes. Each chooses its arguments, sends a request, checks the reply and updates the model."""

from __future__ import annotations

import asyncio
import json
import operator
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from decimal import Decimal
from typing import Any

import pytest

from tests.api.resp.wire import Request
from tests.model.model import (
    ACCOUNTS,
    ALL_KEYS,
    CONSUMER_LOCK,
    ENTRIES,
    KEYS,
    ORDERS,
    POSITION,
    PREFIXES,
    TAPE,
    Draft,
    Failed,
    Item,
    Lease,
    Span,
    has_summary,
)
from tests.model.redis_commands import (
    BITMAP_COMMANDS,
    COMMANDS,
    LARGE_VALUES,
    Command,
    Effect,
    collection,
    consumer_group,
    get,
    import_part,
    incrby,
    publish,
    set_,
    set_large,
)
from tests.model.redis_commands import (
    delete as redis_delete,
)
from tests.model.world import DURATIONS_MS, Mismatch, World, expect
from vaultdb import AsyncClient, errors, limits
from vaultdb.api.model.holds import with_hold
from vaultdb.client import DECIMAL, Entry, Key, RetentionRule, Transaction
from vaultdb.client._core.requests import Comparison, Operation
from vaultdb.kv import commands
from vaultdb.limits import COMMAND_OPERATIONS_MAX

INEQUALITIES = operator.lt, operator.le, operator.gt, operator.ge
ORDER_LIMIT = 10
ATTEMPTS_MAX = 8
"""The number of commits within which a contended transaction must succeed."""
_MISSING = tuple(f"missing/{number}" for number in range(COMMAND_OPERATIONS_MAX))
"""A transaction that also reads these keys has too many comparisons for one command."""

Write = Callable[[World], None]
WRITES: dict[Write, int] = {}
"""All writes, with their relative frequencies."""

SCRIPT = """
local replies, at = {}, 1
while at <= #ARGV do
  local count = tonumber(ARGV[at])
  replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + count))
  at = at + count + 1
end
return replies
"""
"""Runs the commands in ARGV, where each is preceded by its length."""


def write(frequency: int) -> Callable[[Write], Write]:
    def register(function: Write) -> Write:
        WRITES[function] = frequency
        return function

    return register


def _binding(world: World, value: bytes) -> tuple[dict[str, Any], Item]:
    """Return random options for a put, which may give the key a TTL or a lease, and the resulting item."""
    if world.chance(0.2):
        ttl_ms = world.pick(DURATIONS_MS)
        return {"ttl_s": ttl_ms / 1000}, Item(value, deadline_ms=world.model.now_ms + ttl_ms)
    if world.model.leases and world.chance(0.4):
        lease = world.pick(world.model.leases)
        return {"lease": lease}, Item(value, lease=lease)
    return {}, Item(value)


@write(12)
def put(world: World) -> None:
    key, draft = world.key(), world.model.draft()
    options, item = _binding(world, world.value())
    if world.chance(0.3):
        options["if_revision"] = world.model.entry(key, world.revision()).revision
    world.note("put", key, item.value, options)
    if options.get("if_revision") in (None, draft.entry(key).revision):
        expect(world.client.put(key, item.value, **options), draft.put(key, item))
        world.model.commit(draft)
    else:
        with pytest.raises(errors.PreconditionFailed):
            world.client.put(key, item.value, **options)


@write(3)
def put_many(world: World) -> None:
    values, draft = {key: world.value() for key in world.random.sample(KEYS, 3)}, world.model.draft()
    options, item = _binding(world, b"")
    world.note("put_many", values, options)
    for key, value in values.items():
        draft.put(key, item._replace(value=value))
    expect(world.client.put_many(values, **options), draft.revision)
    world.model.commit(draft)


@write(3)
def batch(world: World) -> None:
    """The operations of a batch have separate revisions, but share one log entry and one history row."""
    with world.client.batch() as operations:
        for _ in range(3):
            key, value, draft = world.key(), world.value(), world.model.draft()
            if world.chance(0.7):
                world.note("put", key, value)
                operations.put(key, value)
                draft.put(key, Item(value))
            else:
                world.note("delete", key)
                operations.delete(key)
                draft.delete(key)
            world.model.commit(draft)


@write(2)
def concurrent_writes(world: World) -> None:
    """Four writes to one key start at once. The last three share a request, and therefore a log entry."""
    key, first, second, model = world.key(), world.value(), world.value(), world.model
    world.note("without waiting: put", key, first, "delete, put", second, "txn with DECIMAL 1.50")

    async def send() -> list[Any]:
        async with AsyncClient(world.address, timeout_s=world.patience_s) as client:
            last = Key(key, codec=DECIMAL).put(Decimal("1.50"))
            calls = client.put(key, first), client.delete(key), client.put(key, second), client.txn(then=last)
            *results, outcome = await asyncio.gather(*calls)
            return [*results, outcome.revision]

    wanted = []
    for value in (first, None, second, b"1.50"):
        draft = model.draft()
        wanted.append(draft.delete(key) if value is None else draft.put(key, Item(value)))
        model.commit(draft)
        if len(wanted) == 1:
            model.end_step()
    expect(asyncio.run(send()), wanted)


@write(4)
def delete(world: World) -> None:
    key = world.key()
    world.note("delete", key)
    expect(world.client.delete(key), bool(world.model.delete([key])))


@write(1)
def delete_range(world: World) -> None:
    span = world.span()
    world.note("delete_range", span)
    arguments: dict[str, Any] = {"everything": True} if span == Span("") else span._asdict()
    expect(world.client.delete_range(**arguments), world.model.delete(filter(span.has, ALL_KEYS)))


@write(3)
def increment(world: World) -> None:
    key, draft = world.key(), world.model.draft()
    world.note("increment", key)
    try:
        total = draft.increment(key, -3)
    except Failed:
        with pytest.raises(errors.NotANumber):
            world.client.increment(key, -3)
    else:
        expect(world.client.increment(key, -3), total)
        world.model.commit(draft)


@write(4)
def append(world: World) -> None:
    model, value, ttl_ms = world.model, world.value(), world.pick((0, 0, *DURATIONS_MS))
    if model.last_number == len(ENTRIES):
        return
    draft, ttl_s = model.draft(), ttl_ms / 1000 or None
    number = draft.append(Item(value, deadline_ms=ttl_ms and model.now_ms + ttl_ms))
    world.note("append", value, ttl_ms)
    if world.chance(0.7):
        expect(world.client.append(TAPE, value, ttl_s=ttl_s), number)
    else:
        key = world.key()
        operations = [Key(TAPE).append(value, ttl_s=ttl_s), Key(key).put(value), Key(TAPE).last_number()]
        expect(list(world.client.txn(then=operations).results), [number, draft.put(key, Item(value)), number])
    model.commit(draft)


@write(2)
def consume(world: World) -> None:
    """A consumer takes its lock, reads up to the end of the tape, may commit, and releases the lock."""
    model = world.model

    def written(key: str, value: bytes) -> None:
        draft = model.draft()
        draft.put(key, Item(value))
        model.commit(draft)
        model.end_step()

    world.note("consume")
    with world.client.consume(TAPE, "c", ttl_s=3_600, owner="model") as consumer:
        written(CONSUMER_LOCK, b"model")
        if POSITION not in model.keys:
            written(POSITION, b"0")
        wanted = [model.draft().entry(key) for key in ENTRIES[int(model.keys[POSITION].value) : model.last_number]]
        found: list[Entry[bytes]] = []
        for _ in wanted:
            try:
                found += [Entry(*entry[1:]) for entry in consumer.poll(wait_s=0)]
            except errors.Gap as gap:
                found += [Entry(key, None, 0) for key in ENTRIES[gap.first - 1 : gap.last]]
        expect(found, wanted)

        def book(number: int) -> bool:
            try:
                if number % 2:
                    return bool(consumer.commit(then=Key(key).put(b"%d" % number), through=number))
                world.client.transact(lambda tx: (tx.put(key, b"%d" % number), tx.advance(consumer, number)))
            except (errors.BadRequest, errors.Lost):
                return False
            return True

        # The batch is repeated, and threads race for each entry. Only the first commit of an entry may succeed.
        key, stored = world.key(), int(model.keys[POSITION].value)
        batch = [*range(max(stored, 1), model.last_number + 1)][: world.pick((0, 2, 3))]
        world.note("book twice", batch, key)
        with ThreadPoolExecutor(2) as pool:
            for number in batch * 2:
                expect(sum(pool.map(book, [number] * 2)), int(number > stored))
                if number > stored:
                    draft, stored = model.draft(), number
                    draft.put(key, Item(b"%d" % number))
                    draft.put(POSITION, Item(b"%d" % number))
                    model.commit(draft)
                    model.end_step()
        if world.chance(0.6):
            consumer.commit()
            written(POSITION, b"%d" % model.last_number)
    model.delete([CONSUMER_LOCK], "lease_revoked")


@write(1)
def feed(world: World) -> None:
    key, value, draft = world.key(), world.value() if world.chance(0.5) else None, world.model.draft()
    world.note("feed", key, value)
    with world.client.feed() as quotes:
        if value is None:
            quotes.delete(key)
            draft.delete(key)
        else:
            quotes.put(key, value)
            draft.put(key, Item(value))
    world.model.commit(draft)


@write(1)
def trim(world: World) -> None:
    model, through, force = world.model, world.random.randint(0, len(ENTRIES)), world.chance(0.3)
    world.note("trim", through, force)
    if not force and POSITION not in model.keys:
        with pytest.raises(errors.Conflict):
            world.client.trim(TAPE, through=through)
        return
    last = model.last_number if force else min(int(model.keys[POSITION].value), max(model.last_number - 1, 0))
    keys = [key for key in ENTRIES[: min(through, last)] if key in model.keys]
    expect(world.client.trim(TAPE, through=through, force=force), len(keys))
    page_keys = 2 if world.has_small_pages else len(ENTRIES)
    for start in range(0, len(keys), page_keys):  # Each page takes a revision.
        model.delete(keys[start : start + page_keys])
        model.end_step()


def _comparison(world: World) -> tuple[Comparison, Callable[[Draft], bool]]:
    key, relation = world.key(), world.pick((operator.eq, operator.ne, *INEQUALITIES))
    revision, value = world.model.entry(key, world.revision()).revision, world.value()
    inequality, number = world.pick(INEQUALITIES), world.pick((-2, 1.5, 9, 500))

    def value_holds(draft: Draft) -> bool:
        stored = draft.entry(key).value
        return relation is operator.ne if stored is None else bool(relation(stored, value))

    def number_holds(draft: Draft) -> bool:
        stored = draft.entry(key).value
        if stored is not None and not re.fullmatch(rb"-?[\d.]+", stored):
            raise Failed
        return stored is not None and bool(inequality(float(stored), number))

    choices: list[tuple[Comparison, Callable[[Draft], bool]]] = [
        (Key(key).exists, lambda draft: key in draft.keys),
        (relation(Key(key).revision, revision), lambda draft: relation(draft.entry(key).revision, revision)),
        (relation(Key(key).value, value), value_holds),
        (inequality(Key(key).value, number), number_holds),
    ]
    return world.pick(choices)


def _operation(world: World) -> tuple[Operation, Effect]:
    key = world.key()
    options, item = _binding(world, world.value())
    by: int | Decimal = Decimal("-0.25") if world.chance(0.3) else 2
    choices: list[tuple[Operation, Effect]] = [
        (Key(key).put(item.value, **options), lambda draft: draft.put(key, item)),
        (Key(key).delete(), lambda draft: draft.delete(key)),
        (Key(key).increment(by), lambda draft: draft.increment(key, by)),
        (Key(key).get(), lambda draft: draft.entry(key)),
    ]
    return world.pick(choices)


@write(8)
def transaction(world: World) -> None:
    comparisons = [_comparison(world) for _ in range(world.random.randint(0, 2))]
    then, otherwise = ([_operation(world) for _ in range(world.random.randint(1, 4))] for _ in range(2))
    compare = [comparison for comparison, _ in comparisons]
    branches: dict[str, Any] = {"then": [one for one, _ in then], "otherwise": [one for one, _ in otherwise]}
    if any(len(item.value) > limits.ANSWER_BYTES_MAX for item in world.model.keys.values()):
        return  # The node stores the results for retries, and so refuses to return a value of a large commit.
    world.note("txn", compare, branches)
    draft = world.model.draft()
    try:
        holds = all(check(draft) for _, check in comparisons)
        results = [effect(draft) for _, effect in (then if holds else otherwise)]
    except Failed:
        with pytest.raises(errors.NotANumber):
            world.client.txn(*compare, **branches)
    else:
        world.model.commit(draft)
        outcome = world.client.txn(*compare, **branches)
        expect((outcome.succeeded, list(outcome.results), outcome.revision), (holds, results, world.model.revision))


class _Rival:
    """Makes another write, or none, in the middle of the first run of a transaction function."""

    def __init__(self, world: World, other: Write) -> None:
        self._world = world
        self._writes = [other] if world.chance(0.6) else []

    def interfere(self) -> None:
        if self._writes:
            self._world.note("meanwhile:")
            Context().run(self._writes.pop(), self._world)  # Otherwise, it would join the running transaction.
            self._world.model.end_step()


def _total(world: World, keys: tuple[str, ...]) -> int:
    return sum(int(world.model.draft().entry(key).value or 0) for key in keys)


@write(3)
def transfer(world: World) -> None:
    """Transfers keep their total of 0, and a function that only reads never returns another."""
    amount, rival = world.pick((0, 0, 1, -7, 20)), _Rival(world, transfer)
    source, target = ACCOUNTS

    def move(tx: Transaction[bytes]) -> int:
        debited = int(tx.get(source) or 0) - amount
        rival.interfere()
        credited = int(tx.get(target) or 0) + amount
        if amount:
            tx.put(source, b"%d" % debited)
            tx.put(target, b"%d" % credited)
        return debited + credited

    world.note("transfer", amount)
    expect(world.client.transact(move), 0)
    if amount:
        draft = world.model.draft()
        draft.increment(source, -amount)
        draft.increment(target, amount)
        world.model.commit(draft)


@write(4)
def order(world: World) -> None:
    """Cancel an order if it exists. Otherwise place it, unless a scan shows that it would exceed the limit."""
    key, amount, rival = world.pick(ORDERS), world.random.randint(3, 8), _Rival(world, order)

    def place(tx: Transaction[bytes]) -> None:
        orders = {entry.key: int(entry.value or 0) for entry in tx.scan("open/")}
        if key in orders:
            tx.delete(key)
        elif sum(orders.values()) + amount <= ORDER_LIMIT:
            tx.put(key, b"%d" % amount)
        else:
            return
        rival.interfere()

    world.note("order", key, amount)
    world.client.transact(place)
    draft = world.model.draft()
    if not draft.delete(key) and _total(world, ORDERS) + amount <= ORDER_LIMIT:
        draft.put(key, Item(b"%d" % amount))
    world.model.commit(draft)
    expect(sum(map(int, world.client.get_many(ORDERS).values())), _total(world, ORDERS))


@write(4)
def own_writes(world: World) -> None:
    """A transaction function writes at random, and reads what it has written."""
    draft = world.model.draft()

    def function(tx: Transaction[bytes]) -> None:
        for _ in range(4):
            key, span, limit, reverse = world.key(), world.span(), world.pick((None, 1, 2)), world.chance(0.5)
            options, item = _binding(world, world.value())
            if world.chance(0.4):
                tx.delete(key)
                draft.delete(key)
            elif world.chance(0.5) and (draft.entry(key).value or b"").isdigit():
                tx.increment(key, 5)
                draft.increment(key, 5)
            else:
                tx.put(key, item.value, **options)
                draft.put(key, item)
            world.note("transact: after", draft.changes, "scan", span, limit, reverse)
            wanted = sorted(((name, one.value) for name, one in draft.keys.items() if span.has(name)), reverse=reverse)
            expect([entry[:2] for entry in tx.scan(**span._asdict(), limit=limit, reverse=reverse)], wanted[:limit])
            expect(tx.get(key), draft.entry(key).value)

    world.client.transact(function)
    world.model.commit(draft)


@write(12)
def advance(world: World) -> None:
    duration_ms = world.pick(DURATIONS_MS)
    world.note("advance", duration_ms, "ms")
    world.node.advance(duration_ms / 1000)
    world.model.advance(duration_ms)


@write(4)
def lease(world: World) -> None:
    """The client would renew its leases in real time, so these are managed over the Redis protocol."""
    model = world.model
    action = world.pick(("GRANT", "KEEP", "REVOKE")) if model.leases else "GRANT"
    if action == "GRANT":
        ttl_ms = world.pick((1_000, 3_000, 100_000))
        name = world.redis.ask("VAULT.LEASE", action, ttl_ms)[1].decode()
    else:
        name = world.pick(model.leases)
        ttl_ms = model.leases[name].ttl_ms
        reply = ttl_ms if action == "KEEP" else model.end_leases([name], "lease_revoked")
        expect(world.redis.ask("VAULT.LEASE", action, name), [model.revision, reply])
    world.note("lease", action, name, ttl_ms, "ms")
    if action != "REVOKE":
        model.leases[name] = Lease(ttl_ms, model.now_ms + ttl_ms)


def _reply_of(effect: Effect, draft: Draft) -> Any:
    try:
        return effect(draft)
    except Failed:
        return Failed


def _with_failures(reply: Any) -> Any:
    if isinstance(reply, list):
        return [*map(_with_failures, reply)]
    return Failed if str(reply).startswith(("-ERR", "-WRONGTYPE", "-BUSYGROUP", "-NOGROUP")) else reply


def _redis(
    world: World, count: int, send: Callable[[World, list[Request]], Any], *others: Command, is_large: bool = False
) -> None:
    """Run `count` random commands as one atomic write. `send` returns their replies."""
    commands = COMMANDS + [collection, consumer_group, *others] * (len(COMMANDS) if world.has_collections else 0)
    commands += BITMAP_COMMANDS * (len(commands) // len(BITMAP_COMMANDS) if world.has_bitmaps else 0)
    world.select(3 if world.has_collections and not is_large and world.chance(0.25) else 0)
    calls = [world.pick(commands)(world, world.key()) for _ in range(count)]
    if is_large:
        calls += [set_large(world, key) for key in world.random.sample(KEYS, LARGE_VALUES)]
    requests = [tuple(world.name_of(one) if type(one) is str else one for one in words) for words, _ in calls]
    draft = world.model.draft()
    wanted = [_reply_of(effect, draft) for _, effect in calls]
    if any(key not in draft.keys and key not in world.model.keys for key in draft.changes):
        world.select(0)
        return  # Whether creating and then deleting a key counts as a change depends on the other commands.
    world.note(*requests)
    replies = send(world, requests)
    world.select(0)
    if not isinstance(replies, list):
        raise Mismatch(f"the node answers {replies!r}")
    expect(_with_failures(replies), wanted)
    for key, item in draft.keys.items():
        if item.kind and key in draft.changes:  # The rest of a summary is random, so it is taken from the node.
            summary = world.client.get(key) or b"{}"
            expect([json.loads(summary).get(name) for name in ("type", "length")], [item.kind, len(item.elements)])
            draft.put(key, item._replace(value=summary))
    world.model.commit(draft)
    if draft.messages:
        world.changed_no_key()


def _as_multi(world: World, requests: list[Request]) -> Any:
    return world.redis.ask_all([("MULTI",), *requests, ("EXEC",)])[-1]


def _as_script(world: World, requests: list[Request]) -> Any:
    declared = [request[1] for request in requests if world.chance(0.5)]
    arguments = [word for request in requests for word in (len(request), *request)]
    return world.redis.ask("EVAL", SCRIPT, len(declared), *declared, *arguments)


def _load_script(world: World) -> None:
    world.redis.ask("SCRIPT", "LOAD", SCRIPT)


@write(10)
def redis_command(world: World) -> None:
    _redis(world, 1, lambda _, requests: world.redis.ask_all(requests), import_part)


@write(7)
def multi(world: World) -> None:
    _redis(world, world.random.randint(1, 5), _as_multi, import_part)


@write(7)
def script(world: World) -> None:
    _load_script(world)
    _redis(world, world.random.randint(1, 5), _as_script)


@write(20)
def mixed_pipeline(world: World) -> None:
    """Plain writes share a commit with a request that reads first and with a message. Each keeps its own revision."""
    calls = [
        world.pick((get, set_, redis_delete, incrby))(world, world.key()) for _ in range(world.random.randint(2, 8))
    ]
    calls.append(publish(world, world.key()))
    requests = [request for request, _ in calls]
    world.note(*requests)
    first, _, *rest = world.redis.ask_all([requests[0], ("TTL", "none"), *requests[1:]])
    for (_, effect), reply in zip(calls, [first, *rest], strict=True):
        draft = world.model.draft()
        expect(_with_failures([reply]), [_reply_of(effect, draft)])
        world.model.commit(draft)
    world.changed_no_key()


@write(3)
def large_commit(world: World) -> None:
    """A MULTI or a script writes more than fits into one command, so its commit is replicated in pieces."""
    _load_script(world)
    _redis(world, world.random.randint(1, 3), world.pick((_as_multi, _as_script)), is_large=True)


@write(8)
def contended(world: World) -> None:
    """A MULTI or a script reads a price, and writes another key. A plain write to the price starts just before each of
    its commits. It must still commit within a few attempts, and have read the price of the revision before its own.
    """
    model, (price, target), value = world.model, world.random.sample(KEYS, 2), world.value()
    send, missing = world.pick((_as_multi, _as_script)), _MISSING if world.chance(0.2) else ()
    requests: list[Request] = [("MGET", price), ("GETSET", target, value)]
    requests += [("EXISTS", *missing[at : at + 1_000]) for at in range(0, len(missing), 1_000)]
    _load_script(world)
    world.client.put_many(dict.fromkeys((price, target), b"0"))
    _put_all(world, dict.fromkeys((price, target), b"0"))
    world.note(send.__name__, *requests[:2], f"and {len(missing)} missing keys, while {price} changes")
    with world.node.rival_writes(price.encode(), world.patience_s) as prices:
        replies = send(world, requests)
    if not isinstance(replies, list) or not 0 < len(prices) <= ATTEMPTS_MAX:
        raise Mismatch(f"after {len(prices)} attempts, the node answers {replies!r}")
    last = model.revision + len(prices) + 1
    (committed,) = set(range(model.revision + 1, last + 1)).difference(prices)
    for revision in range(model.revision + 1, last + 1):
        if revision in prices:  # The write before the commit may share its history record. Later ones may share one.
            _put_all(world, {price: prices[revision]}, ends_step=revision == last or revision + 1 < committed)
        else:
            expect(replies[:2], [[model.keys[price].value], b"0"])
            _put_all(world, {target: value})


@write(10)
def deferred_expiry(world: World) -> None:
    """A holder has lost a key, so its other key outlives its deadline. It expires once the holder has committed."""
    model, key, draft = world.model, world.key(), world.model.draft()
    world.note("deferred expiry", key)
    revision = draft.put(key, Item(b"1", deadline_ms=model.now_ms + limits.READ_HOLD_MS))
    expect(world.client.put(key, b"1", ttl_s=0.001), revision)
    model.commit(draft)
    for compared in ((key, _MISSING[0]), (key,)):
        model.end_step()
        expect(world.client.get(key), b"1")
        txn = commands.txn([commands.compare_revision(one.encode(), revision) for one in compared], [])
        succeeded = world.node.write(with_hold(txn, revision), world.patience_s).succeeded
        expect(succeeded, len(compared) == 1)
        if succeeded:
            model.keys[key] = model.keys[key]._replace(deadline_ms=model.now_ms)
        world.node.advance(0.002)
        model.advance(2)


def _put_all(world: World, values: dict[str, bytes], *, ends_step: bool = True) -> None:
    draft = world.model.draft()
    for key, value in values.items():
        draft.put(key, Item(value))
    world.model.commit(draft)
    if ends_step:
        world.model.end_step()


COSTLY_WRITES = (large_commit, contended)


@write(4)
def retention(world: World) -> None:
    prefix, model = world.pick(PREFIXES), world.model
    if prefix in model.rules and world.chance(0.6):
        world.note("remove_retention", repr(prefix))
        world.client.remove_retention(prefix)
        model.remove_rule(prefix)
    else:
        rule = RetentionRule(prefix, world.pick((None, None, 60, 150)), world.pick((None, None, 1, 3)))
        world.note("set_retention", rule)
        world.client.set_retention(prefix, age_s=rule.age_s, count=rule.count)
        model.rules[prefix] = rule
    world.changed_no_key()
    expect(world.client.retention(), [model.rules[prefix] for prefix in sorted(model.rules)])


@write(4)
def purge(world: World) -> None:
    key = world.key()
    world.note("purge", key)
    world.client.purge(key)
    world.changed_no_key()
    world.model.purge(key)


@write(3)
def revert(world: World) -> None:
    span, moment, model = Span(world.pick(PREFIXES[1:])), world.moment(), world.model
    draft = model.draft()
    earlier = [model.entry(key, moment.revision) for key in span.names]
    differing = [entry for entry in earlier if entry.value != draft.entry(entry.key).value]
    is_bound = any(model.keys[key].is_bound for key, _, _ in differing if key in model.keys)
    try:
        if world.chance(0.5):
            world.command_line("revert", str(span.prefix), "--to", str(moment), "--yes")
        else:
            world.note("revert", span.prefix, "to", repr(moment))
            world.client.revert(str(span.prefix), to=moment.argument)
    except errors.Compacted as error:
        world.refused(error, must_answer=world.must_know(span.names, moment))
    except errors.Conflict:
        expect(True, is_bound or has_summary(differing))
    else:
        expect(False, is_bound or has_summary(differing))
        world.expect_not_erased(differing)
        for key, value, revision in differing:
            is_string = (key, revision) in model.strings
            _ = draft.delete(key) if value is None else draft.put(key, Item(value, is_string=is_string))
        model.commit(draft)
