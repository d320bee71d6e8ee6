"""Checks that some order of the requests, consistent with real time, explains every reply on a sequential store.

The store is that of tests/model, and the search is that of the chaos test. A key is deleted where the log has deleted
it, which must not be early. Until then reads may see it, but no write that was sent after its deadline may use it. A
holder needs no exception, because it can defer only a deadline that passes after it was sent.

A request with a tag is placed at the commit that stored the tag, which keeps the search short.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple
from unittest.mock import ANY

from bench.checkers.history import RecordedOp
from bench.checkers.linearizability import Verdict, partition, search
from tests.model.model import Draft, Item
from tests.simulation.checkers import Violation
from tests.simulation.transactions.clients import READS, Request
from tests.simulation.transactions.loop import wall_ms_at

_READERS = {"RPUSH": "LRANGE {} 0 -1", "LMOVE": "LRANGE {} 0 -1", "BLMOVE": "LRANGE {} 0 -1", "HSET": "HKEYS {}"}
_READERS |= {"SADD": "SMEMBERS {}", "SET": "GET {}", "MSET": "GET {}", "INCR": "GET {}"}
"""For each command that creates keys, the command that reads them."""
_NEVER_MS = 1 << 62


class Deadline(NamedTuple):
    """A TTL counts from its commit, of which a client knows only that it lies between the request and the reply."""

    earliest_ms: int
    latest_ms: int


@dataclass(frozen=True)
class Expiry:
    keys: frozenset[str]
    log_ms: int

    def step(self, state: Any) -> tuple[bool, Any]:
        (key,) = self.keys
        deadline = state.get(key, Item(b"")).deadline_ms
        return (True, {key: None}) if deadline and deadline.earliest_ms <= self.log_ms else (False, {})


@dataclass(eq=False)
class Execution:
    """The commands of a request. The output of `step` is whether they can give `reply`."""

    request: Request
    commands: Sequence[Sequence[str]]
    reply: Any
    latest_ms: int

    def __str__(self) -> str:
        return f"{self.request} {self.commands!s:.150} with the reply {self.reply!r:.100}"

    @cached_property
    def keys(self) -> frozenset[str]:
        return frozenset(key for words in self.commands for key in _keys_of(words)).union(self._order_keys)

    @cached_property
    def _order_keys(self) -> list[str]:
        """The key that holds the position of the connection's next request, if this one must keep its order."""
        is_ordered = self.request in self.request.client.ordered_requests
        return [f"~order of {self.request.client.requests[0].tag}"] if is_ordered else []

    def step(self, state: Any) -> tuple[bool, Any]:
        draft, replies = Draft({key: state[key] for key in self.keys if key in state}, 0, 0, 0), []
        for words in self.commands:
            is_blind = words[0] in ("SET", "MSET", "CLEAR") and not {"NX", "XX", "KEEPTTL"} & {*words}
            if self.request.name not in READS and not is_blind and self._uses_overdue_key(state, draft, words):
                return False, {}
            if words[0] == "REQUIRE" and words[1] not in draft.keys:
                break
            if words[0] not in ("REQUIRE", "WORK"):
                replies.append(self._execute(draft, words))
        reply = replies if self.request.name in ("MULTI", "EVAL") else replies[0]
        expected = sorted(self.reply) if self.request.name in ("HKEYS", "SMEMBERS") else self.reply
        fits = reply == expected and bool(draft.changes or not self.request.revision or self.request.name == "PUBLISH")
        for key in self._order_keys:
            position = self.request.client.ordered_requests.index(self.request)
            fits &= position == int(draft.entry(key).value or 0)
            draft.put(key, Item(b"%d" % (position + 1)))
        return fits, {key: draft.keys.get(key) for key in draft.changes}

    def _uses_overdue_key(self, state: Any, draft: Draft, words: Sequence[str]) -> bool:
        deadlines = [state[key].deadline_ms for key in _keys_of(words) if key in state and key not in draft.changes]
        return any(deadline and deadline.latest_ms <= self.request.sent_log_ms for deadline in deadlines)

    def _execute(self, draft: Draft, words: Sequence[str]) -> Any:
        name, key, *rest = words
        item, exists = draft.keys.get(key, Item(b"")), key in draft.keys
        match name:
            case "GET":
                return ANY if key.startswith("secret/") else draft.entry(key).value
            case "PUBLISH":
                return 0
            case "LLEN" | "HLEN":
                return len(item.elements)
            case "LRANGE" | "HKEYS" | "SMEMBERS":
                return [*item.elements]
            case "SET":
                if ("NX" if exists else "XX") in rest:
                    return None
                deadline = self._deadline(*rest[-2:]) if {"PX", "PXAT"} & {*rest} else 0
                draft.put(key, Item(rest[0].encode(), deadline_ms=item.deadline_ms if "KEEPTTL" in rest else deadline))
            case "MSET":
                for key, value in zip(words[1::2], words[2::2], strict=True):
                    draft.put(key, Item(value.encode()))
            case "INCR":
                return draft.increment(key, 1)
            case "DEL":
                return int(draft.delete(key))
            case "CLEAR":
                draft.delete(key)
                draft.changes[key] = None
            case "PEXPIRE" | "PEXPIREAT":
                if exists:
                    draft.put(key, item._replace(deadline_ms=self._deadline(name, rest[0])))
                return int(exists)
            case "RPUSH":
                draft.put(key, item._replace(elements=(*item.elements, rest[0].encode())))
                return len(item.elements) + 1
            case "HSET" | "SADD":
                if is_new := rest[0].encode() not in item.elements:
                    draft.put(key, item._replace(elements=tuple(sorted([*item.elements, rest[0].encode()]))))
                return int(is_new)
            case "LMOVE" | "BLMOVE":
                if (element := _pop(draft, key)) is not None:
                    draft.put(rest[0], Item(b"", elements=(element,)))
                return element
            case "BLPOP":
                return next(([one.encode(), _pop(draft, one)] for one in words[1:-1] if one in draft.keys), None)
            case _:
                raise AssertionError(f"the oracle does not know {name}")
        return b"OK"

    def _deadline(self, option: str, time: str) -> Deadline:
        sent_ms = wall_ms_at(self.request.sent_ns)
        ttl_ms = int(time) - (sent_ms if option.endswith("AT") else 0)
        return Deadline(sent_ms + ttl_ms, self.latest_ms + ttl_ms)


def final_reads(requests: Sequence[Request]) -> list[str]:
    """Return commands that read every key that the requests may have written."""
    writes = [words for request in requests for words in request.commands if words[0] in _READERS]
    return sorted({_READERS[words[0]].format(key) for words in writes for key in _keys_of(words)})


def check_values(requests: Sequence[Request], expiries: Sequence[tuple[str, int]]) -> None:
    """`expiries` has each key that the log has expired, with the time in ns."""
    history = [operation for request in requests for operation in _operations(request)]
    history += [RecordedOp(0, Expiry(frozenset([key]), wall_ms_at(ns)), ns, ns, True) for key, ns in expiries]
    for part in partition(history):
        if (verdict := search(part)) is not Verdict.LINEARIZABLE:
            part.sort(key=lambda one: one.invoked_ns)
            lines = "\n".join(f"{one.invoked_ns} to {one.returned_ns}: {one.command}" for one in part)
            raise Violation(f"the requests for {min(part[0].command.keys)} are {verdict.value}\n{lines}")


def _operations(request: Request) -> Iterator[RecordedOp]:
    """Yield what a request and its retries have done, or may have done."""
    copies = [request, *request.retries]
    answered = sorted([one for one in copies if one.has_succeeded], key=lambda one: one.replied_ns)
    if any(one.reply != answered[0].reply for one in answered):
        raise Violation(f"the retries of {request} got different replies: {[one.reply for one in answered]}")
    reply, began_ns, ended_ns = ANY, request.sent_ns, None
    if answered:
        reply, ended_ns = answered[0].reply, answered[0].replied_ns
    if request.revision:
        began_ns = ended_ns = request.committed_ns
    elif request.blocks:  # A pop may time out while it waits for its turn.
        return
    elif not answered:
        is_unknown = any(one.replies_left or one.error.startswith("UNKNOWN") for one in copies)
        if not is_unknown or request.name in READS or request.tag in str(request.commands):
            return
    latest_ms = _NEVER_MS if ended_ns is None else wall_ms_at(ended_ns)
    commands = [words for words in request.commands if words[0] != "CLEAR"]
    yield RecordedOp(0, Execution(request, commands, reply, latest_ms), began_ns, ended_ns, True)
    for words in commands:  # A time that has already passed deletes the key, which the log does not show as an expiry.
        if {"PXAT", "PEXPIREAT"} & {*words} and int(words[-1]) <= latest_ms:
            yield RecordedOp(0, Expiry(frozenset(words[1:2]), int(words[-1])), began_ns)
    if len(commands) < len(request.commands):  # KEYS does not conflict with a key that is created later.
        for one in [one for one in request.client.requests if one.name == "SET"]:
            deletion = Execution(request, [("CLEAR", one.commands[0][1])], ANY, latest_ms)
            yield RecordedOp(0, deletion, began_ns, ended_ns if one.has_succeeded else None, True)


def _keys_of(words: Sequence[str]) -> list[str]:
    pair = words[1:3]
    keys = {"MSET": words[1::2], "LMOVE": pair, "BLMOVE": pair, "BLPOP": words[1:-1], "WORK": (), "AUTH": ()}
    keys["PUBLISH"] = ()
    return [key for key in keys.get(words[0], words[1:2]) if not key.startswith("secret/")]


def _pop(draft: Draft, key: str) -> bytes | None:
    if (item := draft.keys.get(key)) is None:
        return None
    _ = draft.put(key, item._replace(elements=item.elements[1:])) if item.elements[1:] else draft.delete(key)
    return item.elements[0]
