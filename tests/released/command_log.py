"""Records what the state machine does with each kind of command since version 8.

Data directories cannot show this, because the results of commands, the waiting line and unfinished uploads do not last.
`python -m tests.released.command_log` writes this file to the folder of the newest version, such as commands_8:

log.json    the formats in use, and the log entries: for each, its time, its packed requests in hex, and its effects
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.kv.node import Node
from tests.kv.test_page_table import create
from tests.kv.test_pieces import TXN, in_pieces
from tests.released.documents import Document, text_of
from tests.released.releases import HERE
from vaultdb import limits
from vaultdb.kv import commands as c
from vaultdb.kv.encoding.pages import Summary
from vaultdb.kv.execution import page_table
from vaultdb.kv.execution.pieces import UPLOAD_MS
from vaultdb.kv.store import FAILED, STRING_MARK
from vaultdb.kv.waiting.turns import hash_held_keys, hash_keys
from vaultdb.versions import NEWEST
from vaultdb.wire.codec import pack, unpack

LOG = "log.json"
FOLDERS = sorted(path.parent for path in HERE.glob(f"*/{LOG}"))
_JSON = b'{"a":"1"}'
_TURN_MS, _WAIT_MS = 500, 10_000

Entry = tuple[int, list[Any]]
"""The time since the previous entry in ms, and the commands. True begins a group, and False ends it."""


def effects(node: Node, time_ms: int, requests: bytes) -> Document:
    """Apply an entry. Return its results without error messages, its events, and a digest of the whole state."""
    node.store.events.clear()
    results = node.entry(*unpack(requests), at=time_ms)
    state = sorted(node.store.data.items()), sorted(node.store.bookkeeping.items())
    return {
        "results": _text([[*result[:4], result[4][0]] if result[1] == FAILED else result for result in results]),
        "events": _text(node.store.events),
        "holds": _text((node.machine.take_news() or [[]])[0]),
        "state": hashlib.sha256(pack(state)).hexdigest(),
    }


def _text(value: Any) -> str:
    return repr(unpack(pack(value)))


def record(folder: Path) -> None:
    node, entries, time_ms = Node(in_use=NEWEST), [], 0
    for pause_ms, commands in (
        *_marked_strings(),
        *_pieces(),
        *_holds_and_waiters(),
        *_garbage(),
        *_deferred_expiry(),
        *_unrecorded_keys(),
        *_overdue_keys(),
        *_steps(),
    ):
        time_ms += pause_ms
        requests = pack([one if type(one) is bool else (number, one) for number, one in enumerate(commands, 1)])
        entries.append({"time_ms": time_ms, "requests": requests.hex(), "effects": effects(node, time_ms, requests)})
    folder.mkdir(exist_ok=True)
    (folder / LOG).write_text(text_of({"in_use": NEWEST._asdict(), "entries": entries}) + "\n", encoding="utf-8")


def _marked_strings() -> Iterator[Entry]:
    yield 1, [[c.PUT, [b"plain", _JSON], STRING_MARK], [c.PUT, [b"brief", _JSON], 50, 0, STRING_MARK]]
    yield 1, [c.txn([], [c.op_put_string(b"stored", _JSON), c.op_expire(b"plain", 50), c.op_get(b"plain")])]
    yield 1, [c.txn([], [c.op_get(b"stored"), c.op_put(b"stored", _JSON), c.op_get(b"stored")])]
    yield 50, []


def _pieces() -> Iterator[Entry]:
    *first, join_first = in_pieces()
    *second, join_second = in_pieces(c.txn([], [c.op_delete(b"a")]), b"y")
    yield 1, [*first, first[1], *second]
    yield UPLOAD_MS - 1, [join_first, join_second]
    yield 1, [join_second, join_first]
    yield 1, in_pieces(TXN, b"p")[:-1]
    yield 1, [[c.COLLECT, b"b"]]
    *abandoned, join_abandoned = in_pieces(TXN, b"z")
    yield 1, abandoned
    yield UPLOAD_MS, [join_abandoned]


def _holds_and_waiters() -> Iterator[Entry]:
    def txn(target: int, operand: list[Any], *ops: Any) -> list[Any]:
        others = [c.compare_revision(b"missing", 0)] if ops else []
        return [c.TXN, [[b"jobs", target, c.EQUAL, operand], *others], ops, []]

    def wait(instance: int) -> list[Any]:
        return txn(c.WAIT, [instance, 1, _TURN_MS, _WAIT_MS, "list", [b"jobs"]])

    def pop(instance: int) -> list[Any]:
        return txn(c.TURN, [instance, 1, _TURN_MS, hash_keys([b"jobs"])], c.op_put(b"taken", b"%d" % instance))

    hold = [9, 1, 1_000, b"written!", b"readhash", [b"from", b"to"]]
    push = c.StoreOp(c.STORE, b"jobs", Summary("list", 3, 9).packed(0), bytes(16), 0, 0, 0)
    yield 1, [wait(1), wait(2), wait(3), wait(1)]
    yield 1, [txn(c.HOLD, hold)]
    yield 1, [txn(c.HOLD, hold, push)]
    yield 1, [pop(2), pop(1)]
    yield _TURN_MS, [pop(4)]
    yield 1, [pop(3), pop(4), wait(5)]
    yield _WAIT_MS, [wait(6), c.delete([b"jobs"])]


def _garbage() -> Iterator[Entry]:
    def created(key: bytes, pages: int, **options: bool) -> Any:
        return create(key, pages, **options)[1]

    yield 1, [created(b"secret", 10), created(b"other", 250), c.delete([b"secret", b"other"])]
    yield 1, [[c.COLLECT, b"secret"]]
    yield 100, [created(b"small", 20)]
    yield 1, [created(b"abandoned", 3, stages=True)]
    yield page_table.RESERVATION_MS, []
    yield 1, [c.put([(b"small", b"")])]
    yield page_table.OWNER_CHECK_MS, [created(b"last", 1)]
    yield 100, []


def _deferred_expiry() -> Iterator[Entry]:
    def commit(*compares: c.Compare) -> list[Any]:
        hold = c.HoldOperand(9, 2, 20_000, hash_held_keys([b"gone", b"read", b"left"]))
        return [c.TXN, [[b"read", c.HOLD, c.EQUAL, hold], *compares], [c.op_delete(b"deleted")], []]

    failing = commit(*[c.compare_revision(key, 1) for key in (b"gone", b"read", b"left", b"foreign")])
    yield 1, [[c.PUT, [b"read", b"1", b"left", b"", b"deleted", b"", b"foreign", b""], 100, 0], failing]
    yield 19_999, [failing]
    yield 1, [commit(c.compare_revision(b"gone", 0)), c.increment(b"read", 1)]
    yield 10_099, []
    yield 1, []


def _unrecorded_keys() -> Iterator[Entry]:
    yield 1, [[c.PUT, [limits.SUBSCRIBERS_PREFIX, b""], 10, 0], [c.PUT, [limits.LISTENERS_KEY, b"", b"k", b""], 10, 0]]
    ops = [[c.PUT, key, b""] for key in (limits.SCRIPTS_PREFIX, limits.ANSWER_KEY)]
    yield 10, [[c.TXN, [c.compare_revision(b"k", 0)], ops, []]]


def _overdue_keys() -> Iterator[Entry]:
    keys = [b"late/%d" % number for number in range(7)]

    def hold(number: int, hold_ms: int, *rest: Any) -> list[Any]:
        operand = c.HoldOperand(9, number, hold_ms, hash_held_keys([b"gone", *keys]))
        return [c.TXN, [[b"gone", c.HOLD, c.EQUAL, operand], *rest], [c.op_increment(keys[number], 1)], []]

    put = c.put([(key, b"5") for key in keys], ttl_ms=100)
    failing = hold(0, 2_000, *[c.compare_revision(key, 1) for key in (b"gone", *keys)])
    writes = [c.increment(keys[2], 1), c.delete([keys[3]]), c.delete_range(keys[4], keys[5])]
    writes.append(c.txn([c.compare_range(keys[5], keys[6], 0, 1)], []))
    yield 1, [put, failing]
    yield 100, [*writes, *[hold(number, 2_000, c.compare_revision(b"gone", 0)) for number in (1, 0)]]
    for hold_ms in (0, 3_000):
        yield 1, [put, failing, hold(0, hold_ms)]
        for pause_ms in (100, 1_900, 1_000):
            yield pause_ms, []
    yield 1, [put, c.put([(b"%x" % number, b"") for number in range(limits.EXPIRIES_PER_ENTRY)], ttl_ms=99)]
    yield 100, writes
    yield 1, []


def _steps() -> Iterator[Entry]:
    def step(number: int, op: Any = None) -> c.Txn:
        return c.txn([c.compare_after(number)], [op or c.increment(b"steps", 1)])

    first = c.txn([c.compare_exists(b"steps", False)], [c.op_put(b"text", b"x")])
    push = c.StoreOp(c.STORE, b"tasks", Summary("list", 1, 1).packed(0), bytes(16), 0, 0, 0)
    wait = [c.TXN, [[b"tasks", c.WAIT, c.EQUAL, [1, 1, _TURN_MS, _WAIT_MS, "list", [b"tasks"]]]], [], []]
    yield 1, [wait, True, first, step(1), step(2, push), step(3, c.increment(b"text", 1)), step(4), False]
    yield 1, [True, first, step(1), False, True, step(0), step(2), False, step(0)]


if __name__ == "__main__":
    record(HERE / f"commands_{NEWEST.commands}")
