"""Each preset of the chaos test passes on correct nodes, and finds a bug that is planted in them."""

from __future__ import annotations

import asyncio
import itertools
from pathlib import Path
from types import SimpleNamespace

import pytest

from bench.chaos.presets import run
from bench.chaos.record import ClientRecord
from bench.chaos.workload.tapes import TAPE, AppendOp
from bench.chaos.workload.writes import ExchangeOp, PutOp
from bench.checkers.history import Changes, RecordedOp
from bench.checkers.watches import CHANGE, WatchFrame, WatchSegment, WatchTrace
from tests.bench.promise_bugs import Bug
from tests.system.harnesses import measure

RUNS = [
    "exactly-once --increments 3000 --orders 100",
    "exactly-once --control --increments 300",
    "watch-events --revisions 24000 --watchers 6 --nodes 3",
    "tape --trades 3000 --writers 2 --kills 1 --nodes 3",
    "redis-lock --seconds 30 --processes 4",
    "redis-transactions --minutes 0.4 --every 4 --nodes 3 --workers 6",
]
_HIDE_GAP = """
async def planted(self):
    if page := await original(self):
        self.position = max(self.position, page.oldest - 1)
    return page
"""
BUGS = {
    "exactly-once --increments 1200 --orders 10": Bug(
        "kv/execution/deduplication.py",
        "Deduplicator.store",
        "def planted(self, dedup_key, result): dedup_key.session or original(self, dedup_key, result)",
        "nobody asked for that",
    ),
    "watch-events --revisions 24000 --watchers 2": Bug(
        "api/gateway/watches/stream.py", "WatchStream._older_page", _HIDE_GAP, "were never delivered"
    ),
    "tape --trades 500 --writers 1 --kills 1": Bug(
        "kv/execution/tapes.py",
        "next_entries",
        "def planted(*args): return (found := original(*args)) and (found[0], found[1][::-1])",
        "is reported as",
    ),
    "redis-lock --seconds 2 --kills-every 1": Bug(
        "api/resp/commands/strings.py",
        "_set_options",
        "def planted(arguments): return original(arguments)._replace(condition=b'')",
        "two holders at once",
    ),
    "redis-transactions --minutes 0.03 --every 1": Bug(
        "api/resp/txn/coordinator.py",
        "_as_one_command",
        "def planted(calls, watched, version): return original(calls, {}, version)",
        "nobody asked for that",
    ),
}


@pytest.mark.system
@pytest.mark.long
@pytest.mark.parametrize("command", RUNS)
def test_a_short_run_passes(command: str) -> None:
    assert measure(*command.split(), "--seed", "5").figures["events_received"] > 0


@pytest.mark.system
@pytest.mark.long
@pytest.mark.parametrize("command", BUGS)
def test_a_planted_bug_is_found(command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    BUGS[command].plant(tmp_path, switch=tmp_path)
    monkeypatch.setenv("BENCH_PROGRAM", str(tmp_path))
    with pytest.raises(AssertionError, match=BUGS[command].symptom.replace(" ", r"\s+")):
        measure(*command.split(), "--nodes", "3")


def violations(operations: list[RecordedOp], history: list[Changes], **damage: str) -> list[str]:
    frames = [WatchFrame(CHANGE, at, at, at - 1, changes) for at, changes in enumerate(history, 1)]
    final = {key: value for changes in (*history, damage) for key, value in changes.items()}
    trace = WatchTrace("watcher", "", "", [WatchSegment(None, frames)])
    return run.violations(ClientRecord("test", operations), [trace], final, len(history))


def test_lost_repeated_and_misnumbered_appends_are_found() -> None:
    def check(number: int, stored: str) -> list[str]:
        history = [{f"{TAPE}{at:020}": value} for at, value in enumerate(stored, 1)]
        return violations([RecordedOp(0, AppendOp(TAPE, "a", 0), 1, 2, number)], history)

    assert check(1, "a") == []
    for wrong in ((1, ""), (1, "aa"), (2, "a")):
        assert check(*wrong)


def test_transactions_that_contradict_their_reply_or_the_final_state_are_found() -> None:
    def check(*marks: str, **damage: str) -> list[str]:
        operations = [
            RecordedOp(0, PutOp("counter", "0"), 1, 2, None, 1),
            RecordedOp(0, ExchangeOp("counter", "done", "0", "1"), 3, 4, True),
            RecordedOp(0, ExchangeOp("counter", "unknown", "1", "2"), 5),
        ]
        history = [{"counter": str(at), mark: str(at)} for at, mark in enumerate(("counter", *marks))]
        return violations(operations, history, **damage)

    assert check("done") == check("done", "unknown") == []
    assert check()
    assert check("done", "refused")
    assert check("done", counter="0")
    assert check("done", counter="2")


@pytest.mark.parametrize("last", [10, 9])
def test_a_lagging_watcher_is_awaited_and_a_stuck_one_is_not(last: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: a fixed timeout after the last write, which reports a watcher as stuck while it catches up."""
    watcher, now_ms = SimpleNamespace(position=0), itertools.count(0, run.TIMEOUT_MS // 2)

    def ms_until(deadline_ms: int) -> int:
        watcher.position = min(watcher.position + 1, last)
        return deadline_ms - next(now_ms)

    monkeypatch.setattr(run, "deadline_after_ms", lambda ms: next(now_ms) + ms)
    monkeypatch.setattr(run, "ms_until", ms_until)
    assert asyncio.run(run.catch_up(watcher, 10)) == (last == 10)
