"""The readers that send a request. Each chooses its arguments, and compares the reply with the model."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from itertools import takewhile
from urllib.parse import quote

import pytest

from tests.model.model import ALL_KEYS, DATABASE, PREFIXES, Span, has_summary
from tests.model.redis_commands import id_of
from tests.model.world import Moment, World, expect, time_of
from vaultdb.client import Change, Difference, Entry
from vaultdb.errors import BadRequest, Compacted, Rejected

Reader = Callable[[World], None]
READERS: list[Reader] = []
_LIMITS = (None, 3, 100)


def reader(function: Reader) -> Reader:
    READERS.append(function)
    return function


@reader
def get(world: World) -> None:
    model, key = world.model, world.key()
    expect(world.client.get_many(ALL_KEYS), {key: item.value for key, item in model.keys.items()})
    expect(world.client.entry(key), model.entry(key, model.revision))


@reader
def scan(world: World) -> None:
    model, span, limit, reverse = world.model, world.span(), world.pick(_LIMITS), world.chance(0.3)
    world.note("scan", span, limit, reverse)
    found = world.client.scan(**span._asdict(), limit=limit, reverse=reverse)
    expect(list(found), sorted(model.entries(span, model.revision), reverse=reverse)[:limit])
    expect(found.revision, model.revision)


@reader
def usage(world: World) -> None:
    model = world.model
    prefix = PREFIXES[model.revision % len(PREFIXES)]
    world.note("usage", prefix)
    wanted: dict[str, tuple[int, int]] = {}
    for key, item in model.keys.items():
        if key.startswith(prefix):
            name = prefix + "".join(key.removeprefix(prefix).partition("/")[:2])
            keys, size_bytes = wanted.get(name, (0, 0))
            value_bytes = json.loads(item.value)["bytes"] if item.kind else len(item.value)
            wanted[name] = keys + 1, size_bytes + len(key.encode()) + value_bytes
    expect({one.name: (one.keys, one.bytes) for one in world.client.usage(prefix).entries}, wanted)


@reader
def redis_keys(world: World) -> None:
    model = world.model
    deadlines = {key: item.deadline_ms - model.now_ms if item.deadline_ms else -1 for key, item in model.keys.items()}
    keys, size, *ttls = world.redis.ask_all([("KEYS", "*"), ("DBSIZE",), *(("PTTL", key) for key in deadlines)])
    expect((sorted(keys), size), (sorted(map(str.encode, model.keys)), len(model.keys)))
    expect(dict(zip(deadlines, ttls, strict=True)), deadlines)
    if names := sorted(key.removeprefix(DATABASE).encode() for key in model.keys if key.startswith(DATABASE)):
        _, keys, size, _ = world.redis.ask_all([("SELECT", 3), ("KEYS", "*"), ("DBSIZE",), ("SELECT", 0)])
        expect((keys, size), (names, len(names)))


@reader
def elements(world: World) -> None:
    reads = {"list": ("LRANGE", 0, -1), "set": ("SMEMBERS",), "zset": ("ZRANGE", 0, -1), "stream": ("XRANGE", "-", "+")}
    for key, item in world.model.keys.items():
        if item.group:
            pending = world.redis.ask("XPENDING", key, "g", "-", "+", 1_000)
            expect([one[0] for one in pending], [*map(id_of, item.group.pending)])
        if item.kind == "hash":
            expect(world.redis.ask("HGETALL", key), [word for one in item.elements for word in one.split(b"=")])
        elif item.kind:
            name, *arguments = reads[item.kind]
            found = world.redis.ask(name, key, *arguments)
            expect([one[1][1] if item.kind == "stream" else one for one in found], list(item.elements))


@reader
def get_at(world: World) -> None:
    key, moment = world.key(), world.moment()
    world.note("get", key, "at", repr(moment))
    try:
        found = world.client.at(moment.argument).entry(key)
    except Compacted as error:
        world.refused(error, must_answer=world.must_know([key], moment))
    else:
        expect(found, world.model.entry(key, moment.revision))
        world.expect_not_erased([found])


@reader
def http_get_at(world: World) -> None:
    """The Python client does not use this route for the past."""
    key, moment = world.key(), world.moment()
    path = f"/key/{quote(key)}?{'revision' if isinstance(moment.argument, int) else 'at'}={quote(str(moment))}"
    world.note("GET", path, repr(moment))
    world.http.request("GET", path, headers={"Accept": "application/octet-stream"})
    response = world.http.getresponse()
    body, wanted = response.read(), world.model.entry(key, moment.revision)
    if response.status == 410:
        world.refused(body, must_answer=world.must_know([key], moment))
    elif wanted.value is None:
        expect(response.status, 404)
    else:
        expect((response.status, body, response.headers["ETag"]), (200, wanted.value, f'"{wanted.revision}"'))
        world.expect_not_erased([wanted])


@reader
def get_many_at(world: World) -> None:
    keys, moment = [world.key(), world.key()], world.moment()
    world.note("get_many", keys, "at", repr(moment))
    try:
        found = world.client.at(moment.argument).get_many(keys)
    except Compacted as error:
        world.refused(error, must_answer=world.must_know(keys, moment))
    else:
        entries = [entry for entry in world.model.entries(Span(), moment.revision) if entry.key in keys]
        expect(found, {entry.key: entry.value for entry in entries})
        world.expect_not_erased(entries)


@reader
def scan_at(world: World) -> None:
    span, moment, limit = world.span(), world.moment(), world.pick(_LIMITS)
    world.note("scan", span, limit, "at", repr(moment))
    try:
        found = list(world.client.at(moment.argument).scan(**span._asdict(), limit=limit))
    except Compacted as error:
        world.refused(error, must_answer=world.must_know(span.names, moment))
    else:
        expect(found, world.model.entries(span, moment.revision)[:limit])
        world.expect_not_erased(found)


@reader
def future(world: World) -> None:
    """Reading at a future revision or time is an error, and does not return the current state."""
    tomorrow = max(datetime.now(UTC), time_of(world.model.now_ms)) + timedelta(days=1)
    moments: list[int | datetime] = [world.model.revision + 1, tomorrow]
    with pytest.raises(BadRequest):
        world.client.at(world.pick(moments)).get(world.key())


@reader
def history(world: World) -> None:
    """The history lists the latest changes without a gap. It may omit older changes that the node need not know."""
    model, key, limit = world.model, world.key(), world.pick(_LIMITS)
    world.note("history", key, limit)
    found = world.client.history(key, limit=limit)
    revisions = [*takewhile(lambda one: (key, one) not in model.erased, model.changes(key, model.revision))][:limit]
    required = [one for one in revisions if one >= model.oldest or model.is_retained(key, one - 1)]
    present = model.entry(key, model.revision).revision
    expect([version.revision for version in found], revisions[: max(len(found), len(required), bool(present))])
    for version in found:
        time_ms, changes, cause = model.log[version.revision]
        expect((version.value, version.deleted), (changes[key], changes[key] is None))
        if version.time is not None or version.revision in required:
            expect((version.time, version.cause), (time_of(time_ms), cause))
    purges = [(one, time_of(model.log[one].time_ms)) for purged, one in reversed(model.purges) if purged == key]
    expect([(purge.revision, purge.time) for purge in found.purges], purges)


@reader
def changes(world: World) -> None:
    """Changes may be missing only before the list's `missing_before` revision, and only if the node need not know
    them.
    """
    model, span, limit = world.model, world.span(), world.pick(_LIMITS)
    now = Moment(model.revision, model.revision)
    begin, end = sorted((world.moment(), world.pick((now, world.moment()))), key=lambda one: (one.revision, str(one)))
    world.note("changes", span, limit, "from", repr(begin), "to", repr(end))
    until = None if end is now else end.argument
    listed = world.client.changes(**span._asdict(), from_revision=begin.argument, to_revision=until, limit=limit)
    try:
        found = list(listed)
    except Compacted as error:
        world.refused(error, must_answer=isinstance(end.argument, int) or world.must_know(span.names, end))
        return
    complete_from = listed.missing_before or 0
    if complete_from:
        world.refused(
            f"some are missing before {complete_from}", must_answer=model.must_list(span.names, complete_from - 1)
        )
    times = {(one.key, one.revision): one.time for one in found}
    wanted = []
    for number, (time_ms, written, cause) in enumerate(model.log[: end.revision + 1]):
        is_dated = isinstance(begin.argument, datetime)
        if (time_of(time_ms) if is_dated else number) < begin.argument:
            continue
        for key in sorted(filter(span.has, written)):
            is_required = number >= complete_from or (not is_dated and model.must_list([key], number))
            is_purged = (key, number) in model.erased
            if is_purged:
                is_required = number >= model.oldest
            if is_required or (key, number) in times:
                is_copied = not is_required and times[key, number] is None
                time = None if is_copied else time_of(time_ms)
                value = None if is_purged else written[key]
                wanted.append(Change(key, number, value, written[key] is None, time, None, cause, is_purged))
    expect(found, wanted[:limit])


@reader
def diff(world: World) -> None:
    model, span = world.model, world.span()
    now = Moment(model.revision, model.revision)
    begin, end = sorted((world.moment(), world.pick((now, world.moment()))), key=lambda moment: moment.revision)
    world.note("diff", span, "from", repr(begin), "to", repr(end))
    until = None if end is now else end.argument
    try:
        found = world.client.diff(**span._asdict(), from_revision=begin.argument, to_revision=until)
    except Compacted as error:
        knows_begin = begin.revision >= model.oldest or world.must_know(span.names, begin)
        world.refused(error, must_answer=knows_begin and world.must_know(span.names, end))
        return
    unknown = [difference.key for difference in found if difference.before is None]
    wanted = []
    for key in filter(span.has, ALL_KEYS):
        before, after, item = model.entry(key, begin.revision), model.entry(key, end.revision), model.keys.get(key)
        is_bound = item is not None and item.revision == after.revision and item.is_bound
        if key in unknown:
            world.refused(f"the earlier value of {key} is not kept", must_answer=world.must_know([key], begin))
            wanted.append(Difference(key, None, after, is_bound))
        elif before.value != after.value:
            wanted.append(Difference(key, before, after, is_bound))
    expect(found, wanted)
    world.expect_not_erased(entry for one in found for entry in (one.before, one.after) if entry is not None)


@reader
def export(world: World) -> None:
    model, span, moment = world.model, Span(world.pick(PREFIXES)), world.pick((None, world.moment()))
    at = () if moment is None else ("--at", str(moment))
    wanted: list[Entry[bytes]] = model.entries(span, model.revision if moment is None else moment.revision)
    try:
        rows = [*map(json.loads, world.command_line("export", "-", "--prefix", str(span.prefix), *at).splitlines())]
    except Rejected as error:
        if moment is None or not has_summary(wanted):
            world.refused(error, must_answer=moment is None or world.must_know(span.names, moment))
        return
    if moment is None:
        summaries = {entry.key: json.loads(entry.value) for entry in wanted if has_summary([entry])}
        for key, summary in summaries.items():
            kinds = [row["vaultdb_type"] for row in rows if row["key"] == key for _ in row.get("elements", ())]
            expect(kinds, [summary["type"]] * summary["length"])
        rows = [row for row in rows if row["key"] not in summaries]
        wanted = [entry for entry in wanted if entry.key not in summaries]
    found = [(row["key"], row["value"].encode() if "value" in row else b64decode(row["value_base64"])) for row in rows]
    expect(False, has_summary(wanted))
    expect(found, [(entry.key, entry.value) for entry in wanted])
    world.expect_not_erased(wanted)
