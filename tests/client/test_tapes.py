"""Appends and consumers, with both clients."""

from __future__ import annotations

import asyncio
import json
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client, errors, limits
from vaultdb.cli import cli
from vaultdb.client import JSON, TEXT, ConsumerStatus, Key
from vaultdb.client._core.reading import ranges, tapes
from vaultdb.testing import MemoryNode

LONG_S = 3_600
"""A TTL that expires only if a test advances the clock."""


def key(number: int, prefix: str = "t/") -> str:
    return f"{prefix}{number:020}"


def fill(client: Any, count: int) -> None:
    client.txn(then=[Key("t/").append(b"1")] * count)


def numbers(consumer: Any, count: int) -> list[int]:
    found: list[int] = []
    while len(found) < count:
        entries = consumer.poll(count - len(found), wait_s=PATIENCE_S)
        assert entries
        found += [entry.number for entry in entries]
    return found


@pytest.fixture
def memory() -> Iterator[MemoryNode]:
    with MemoryNode(history_revisions=5) as node:
        yield node


@pytest.fixture
def vault(memory: MemoryNode) -> Iterator[Client[bytes]]:
    with Client(memory.address) as client:
        yield client


def test_a_tape_is_written_and_consumed_over_every_transport(client: Any) -> None:
    tape = f"{uuid.uuid4().hex}/é/"  # On a shared node, a tape's counter survives the deletion of its keys.
    assert [client.last_number(tape), client.append(tape, b"\xff"), client.append(tape, b"", ttl_s=LONG_S)] == [0, 1, 2]
    done = client.txn(then=[Key(tape, codec=JSON).append({"a": 1}), Key(tape).last_number()])
    assert list(done.results) == [3, 3]
    with client.batch() as batch:
        fourth = batch.append(tape, b"4")
    assert fourth.value == 4
    with client.consume(tape, "risk", ttl_s=LONG_S) as consumer:
        stored = [next(consumer) for _ in range(4)]
        assert [entry.value for entry in stored] == [b"\xff", b"", b'{"a":1}', b"4"]
        assert [entry[1:] for entry in stored] == list(client.scan(tape))
        client.append(tape, b"5")
        assert next(consumer)[:3] == (5, key(5, tape), b"5")
        assert list(consumer.commit(then=Key("sum").increment(5)).results) == [5]
    assert client.consumers(tape) == [ConsumerStatus(tape, "risk", 5, 5, None)]


def test_only_committed_entries_are_skipped_by_the_next_process(any_client: Any) -> None:
    fill(any_client, 5)
    with any_client.consume("t/", "risk", ttl_s=LONG_S, owner="ann") as consumer:
        assert numbers(consumer, 2) == [1, 2]
        consumer.commit()
        assert numbers(consumer, 1) == [3]
        assert not consumer.commit(Key("open").exists, then=Key("sum").increment())
        with pytest.raises(errors.OutOfRange, match=r"then\[0\]"):
            consumer.commit(then=Key("sum").increment(max=0))
        assert [(one.position, one.lag, one.owner) for one in any_client.consumers()] == [(2, 3, "ann")]
        with pytest.raises(errors.Taken, match="ann"), any_client.consume("t/", "risk", wait_s=0):
            pass
    for name, wanted in (("risk", [3, 4, 5]), ("other", [1, 2, 3, 4, 5])):
        with any_client.consume("t/", name, ttl_s=LONG_S) as consumer:
            assert [entry.number for entry in consumer.poll(wait_s=0)] == wanted
            assert consumer.poll(wait_s=0) == []


def test_a_deposed_consumer_commits_nothing(memory: MemoryNode, vault: Client[bytes]) -> None:
    """Planted bug: the commit does not check that the consumer still holds its lock."""
    fill(vault, 1)
    with vault.consume("t/", "risk", ttl_s=LONG_S) as paused:
        next(paused)
        memory.advance(LONG_S)
        with vault.consume("t/", "risk", ttl_s=LONG_S) as successor:
            with pytest.raises(errors.Lost, match="no longer active"):
                paused.commit(then=Key("sum").increment())
            assert next(successor).number == 1
            successor.commit(then=Key("sum").increment())
    assert vault.get("sum") == b"1"


@pytest.mark.parametrize("done", [True, False])
def test_an_undecided_commit_has_its_effect_once(memory: MemoryNode, vault: Client[bytes], done: bool) -> None:
    """Planted bug: the consumer continues after Undecided."""
    fill(vault, 2)
    with vault.consume("t/", "risk", ttl_s=LONG_S) as consumer:
        next(consumer)
        memory.lose_next_write(done=done)
        with pytest.raises(errors.Undecided):
            consumer.commit(then=Key("sum").increment())
        for call in (consumer.poll, consumer.commit):
            with pytest.raises(errors.Lost, match="is unknown"):
                call()
    with vault.consume("t/", "risk", ttl_s=LONG_S) as consumer:
        consumer.commit(then=Key("sum").increment(len(consumer.poll())))
    assert vault.get("sum") == b"2"


def test_a_task_can_read_while_another_commits(memory: MemoryNode, vault: Client[bytes]) -> None:
    async def main() -> None:
        async with AsyncClient(memory.address) as client, client.consume("t/", "risk", ttl_s=LONG_S) as consumer:
            await consumer.poll(1)
            outcome, entries = await asyncio.gather(consumer.commit(), consumer.poll())
            assert (bool(outcome), [entry.number for entry in entries]) == (True, [2])

    fill(vault, 2)
    asyncio.run(main())
    assert vault.get("consumer/risk/t/") == b"1"


def test_a_position_can_be_set_by_hand(vault: Client[bytes]) -> None:
    fill(vault, 3)
    with vault.consume("t/", "risk", ttl_s=LONG_S) as consumer:
        vault.put("consumer/risk/t/", b"2\n")
        with pytest.raises(errors.Lost, match="changed the position"):
            consumer.commit()
    with vault.consume("t/", "risk", ttl_s=LONG_S) as consumer:
        assert numbers(consumer, 1) == [3]
    for position, error in ((b"4", "beyond the end of the tape"), (b"x", "not an entry number")):
        vault.put("consumer/risk/t/", position)
        with pytest.raises(errors.Conflict, match=error), vault.consume("t/", "risk", ttl_s=LONG_S) as consumer:
            consumer.poll(wait_s=0)


def test_deleted_entries_are_reported_once(any_client: Any) -> None:
    """Planted bug: entries that are missing at the end of the tape are not reported."""
    fill(any_client, 7)
    any_client.txn(then=[Key(key(number)).delete() for number in (1, 2, 4, 7)])
    seen: list[Any] = []
    with any_client.consume("t/", "risk", ttl_s=LONG_S) as consumer:
        for _ in range(6):
            try:
                seen.append([entry.number for entry in consumer.poll(wait_s=0)])
            except errors.Gap as gap:
                seen.append((gap.first, gap.last))
        consumer.commit()
    assert seen == [(1, 2), [3], (4, 4), [5, 6], (7, 7), []]
    assert any_client.consumers()[0].lag == 0


def test_an_unreadable_value_is_reported_once(vault: Client[bytes]) -> None:
    vault.txn(then=[Key("t/").append(value) for value in (b"1", b"{", b"3")])
    with vault.using(codec=JSON).consume("t/", "risk", ttl_s=LONG_S) as consumer:
        assert [entry.value for entry in consumer.poll()] == [1]
        with pytest.raises(errors.Unreadable, match=key(2)) as raised:
            consumer.poll()
        assert (raised.value.number, raised.value.value) == (2, b"{")
        with pytest.raises(errors.Unreadable) as raised:
            consumer.commit(then=Key(key(2)).get())
        assert len(raised.value.result.results) == 1
        assert next(consumer).value == 3
        assert consumer.commit()


def test_a_consumer_continues_after_the_history_and_its_cursor_are_gone(
    vault: Client[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    def expire(*_: object) -> None:
        raise errors.CursorExpired

    monkeypatch.setattr(ranges, "_page_limit", lambda _: 2)
    monkeypatch.setattr(ranges.Paginator, "_continue_on", expire)
    fill(vault, 2)
    with vault.consume("t/", "risk", ttl_s=LONG_S) as consumer:
        assert numbers(consumer, 2) == [1, 2]
        for _ in range(20):
            fill(vault, 1)
        assert numbers(consumer, 20) == list(range(3, 23))


def test_other_keys_among_the_entries_make_a_consumer_skip_nothing(vault: Client[bytes]) -> None:
    """Planted bug: every number that a watch reports is accepted."""
    fill(vault, 1)
    with vault.consume("t/", "risk", ttl_s=LONG_S) as consumer:
        assert numbers(consumer, 1) == [1]
        vault.put_many({key(1): b"again", key(2) + "/note": b"", key(4): b"early"})
        assert consumer.poll(wait_s=0) == []
        fill(vault, 3)
        assert numbers(consumer, 4) == [2, 3, 4, 5]


def test_another_thread_can_close_a_waiting_consumer(vault: Client[bytes]) -> None:
    consumer = vault.consume("t/", "risk", ttl_s=LONG_S)
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(list, consumer)
        consumer.close()
        assert waiting.result(PATIENCE_S) == []
    with pytest.raises(errors.Lost):
        consumer.commit()


def test_concurrent_appends_keep_their_order_and_a_standby_takes_over(memory: MemoryNode) -> None:
    async def run() -> None:
        async with AsyncClient(memory.address, codec=TEXT) as client:
            assert await asyncio.gather(*(client.append("t/", str(n)) for n in range(1, 51))) == list(range(1, 51))
            standby = client.consume("t/", "risk", ttl_s=LONG_S)
            async with client.consume("t/", "risk", ttl_s=LONG_S) as active:
                waiting = asyncio.ensure_future(anext(standby))
                await active.poll(7)
                await active.commit()
                assert not waiting.done()
            assert (await waiting).value == "8"
            await standby.close()

    asyncio.run(run())


@pytest.mark.parametrize("done", [True, False])
def test_an_append_can_be_lost_in_a_test(memory: MemoryNode, vault: Client[bytes], done: bool) -> None:
    memory.lose_next_write(done=done)
    with pytest.raises(errors.Undecided):
        vault.append("t/", b"")
    assert vault.last_number("t/") == done


def test_bad_arguments_are_named(vault: Client[bytes]) -> None:
    longest = "p" * limits.TAPE_PREFIX_BYTES_MAX
    assert vault.get(key(vault.append(longest, b"v"), longest)) == b"v"
    with pytest.raises(errors.TooLarge, match="no room for the entry number"):
        vault.append(longest + "p", b"")
    with pytest.raises(errors.BadRequest, match="tape's prefix"):
        vault.append("", b"")
    with pytest.raises(errors.BadRequest, match="without a slash"):
        vault.consume("t/", "a/b")


def command(node: MemoryNode, *arguments: str) -> str:
    result = CliRunner().invoke(cli, [*arguments, "--nodes", node.address])
    assert result.exit_code == 0, result.output
    return result.stdout


def test_the_command_line_appends_and_shows_the_lag(memory: MemoryNode, vault: Client[bytes]) -> None:
    assert command(memory, "append", "t/", "-1") == "1\n"
    assert json.loads(command(memory, "append", "t/", "ff", "--hex", "--ttl", "5", "--json"))["key"] == key(2)
    assert command(memory, "txn", "append t/ 3", "last t/") == "t/\t3\nt/\t3\n"
    done = json.loads(command(memory, "txn", '{"then": [{"append": "t/", "value": "4"}, {"last": "t/"}]}', "--json"))
    assert done["results"] == [{"key": key(4), "number": 4, "revision": 4}, {"key": "t/", "number": 4}]
    memory.advance(5)
    assert [entry.value for entry in vault.scan("t/")] == [b"-1", b"3", b"4"]
    with vault.consume("t/", "risk", ttl_s=LONG_S, owner="ann") as consumer:
        next(consumer)
        consumer.commit()
        assert command(memory, "consumers").splitlines()[1].split() == ["t/", "risk", "1", "4", "3", "ann"]
    assert json.loads(command(memory, "consumers", "t/", "--json"))["lag"] == 3
    assert command(memory, "consumers", "other/") == ""


def test_a_tape_and_its_consumer_continue_after_an_export_and_import(
    memory: MemoryNode, vault: Client[bytes], tmp_path: Path
) -> None:
    fill(vault, 5)
    with vault.consume("t/", "risk", ttl_s=LONG_S) as consumer:
        consumer.poll(4)
        consumer.commit()
    vault.delete_range(start=key(1), end=key(4))
    command(memory, "export", str(tmp_path / "all.jsonl"))
    with MemoryNode() as fresh, Client(fresh.address) as client:
        command(fresh, "import", str(tmp_path / "all.jsonl"))
        with client.consume("t/", "risk", ttl_s=LONG_S) as consumer:
            assert client.append("t/", b"") == 6
            assert numbers(consumer, 2) == [5, 6]


def test_a_batch_is_committed_entry_by_entry_across_a_crash(any_client: Any, caplog: pytest.LogCaptureFixture) -> None:
    fill(any_client, 10)
    for processed in (3, 7):
        with any_client.consume("t/", "risk", ttl_s=LONG_S) as consumer:
            for entry in consumer.poll(wait_s=PATIENCE_S)[:processed]:
                consumer.commit(then=Key("sum").increment(entry.number), through=entry)
    assert any_client.get("sum") == b"55"
    assert "commit" not in caplog.text


def test_committing_a_whole_batch_repeatedly_is_logged_once(any_client: Any, caplog: pytest.LogCaptureFixture) -> None:
    fill(any_client, 9)
    with any_client.consume("t/", "risk", ttl_s=LONG_S) as consumer:
        for _ in range(2):
            consumer.poll(3)
            consumer.commit()
        assert "commit" not in caplog.text
        for _ in consumer.poll(3):
            consumer.commit()
    assert caplog.text.count("use commit(through=entry)") == 1


@pytest.mark.parametrize("reaction", ["read on", "commit", "seek", "skip"])
def test_skipping_the_entries_of_a_failed_commit_is_logged_unless_it_is_explicit(
    any_client: Any, caplog: pytest.LogCaptureFixture, reaction: str
) -> None:
    fill(any_client, 4)
    with any_client.consume("t/", "risk", ttl_s=LONG_S) as consumer:
        consumer.poll(3)
        with pytest.raises(errors.OutOfRange):
            consumer.commit(then=Key("sum").increment(max=0))
        if reaction == "seek":
            consumer.seek(1)
            assert numbers(consumer, 3) == [1, 2, 3]
        elif reaction != "read on":
            consumer.commit(through=3 if reaction == "skip" else None)
        assert numbers(consumer, 1) == [4]
        consumer.commit()
    assert caplog.text.count("failed to commit the entries 1 to 3") == (reaction in ("read on", "commit"))


def test_only_seek_moves_a_consumer_back_or_past_unread_entries(any_client: Any) -> None:
    fill(any_client, 5)
    with any_client.consume("t/", "risk", ttl_s=LONG_S) as consumer:
        first, second = consumer.poll(2)
        consumer.commit()
        for wrong in (first, 3, "2", second._replace(key=key(2, "other/"))):
            with pytest.raises(errors.BadRequest):
                consumer.commit(through=wrong)
        with pytest.raises(errors.Conflict, match="last entry"):
            consumer.seek(7)
        for number in (5, 1):
            consumer.seek(number)
            consumer.commit(through=next(consumer))
            assert any_client.consumers()[0].position == number


def test_trim_stops_at_the_slowest_consumer_and_keeps_the_newest_entry(any_client: Any) -> None:
    fill(any_client, 9)
    any_client.put("consumer/other/t/x", b"0")
    with pytest.raises(errors.Conflict, match="no consumers"):
        any_client.trim("t/", through=1)
    with pytest.raises(errors.BadRequest, match="through"):
        any_client.trim("t/", force=True)
    any_client.put_many({"consumer/fast/t/": b"9", "consumer/slow/t/": b"five"})
    with pytest.raises(errors.NotANumber):
        any_client.trim("t/")
    any_client.put("consumer/slow/t/", b"5")
    assert [any_client.trim("t/", through=through) for through in (0, 2, 8, None)] == [0, 2, 3, 0]
    assert any_client.trim("t/", through=6, force=True) == 1
    any_client.delete("consumer/slow/t/")
    assert any_client.trim("t/") == 2
    assert [entry.key for entry in any_client.scan("t/")] == [key(9)]


def test_trim_leaves_a_tape_whose_entries_sort_among_its_own(client: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tapes, "_SCAN_KEYS", 4)
    tape = f"{uuid.uuid4().hex}/acct1"
    client.txn(then=[Key(tape).append(b""), Key(tape + "0").append(b"")] * 30)
    with client.consume(tape, "risk", ttl_s=LONG_S) as consumer:
        assert numbers(consumer, 30) == list(range(1, 31))
    assert client.trim(tape, through=10**30, force=True) == 30
    assert [entry.key for entry in client.scan(tape)] == [key(number, tape + "0") for number in range(1, 31)]


@pytest.mark.long
def test_trim_deletes_more_than_fits_into_a_transaction(vault: Client[bytes]) -> None:
    fill(vault, 1_500)
    for _ in range(18):
        vault.append("t/", bytes(limits.VALUE_BYTES_MAX))
    assert vault.trim("t/", through=1_518, force=True) == 1_518
    assert vault.append("t/", b"") == 1_519


def test_the_command_line_trims(memory: MemoryNode, vault: Client[bytes]) -> None:
    fill(vault, 5)
    vault.put("consumer/risk/t/", b"2")
    assert command(memory, "trim", "t/") == "2\n"
    assert json.loads(command(memory, "trim", "t/", "--through", "5", "--force", "--json")) == {"deleted": 3}


def test_a_commit_in_a_task_does_not_cover_entries_that_are_read_after_the_call(memory_node: MemoryNode) -> None:
    async def main() -> None:
        async with AsyncClient(memory_node.address) as client:
            await client.txn(then=[Key("t/").append(b"")] * 2)
            async with client.consume("t/", "c", ttl_s=LONG_S) as consumer:
                await anext(consumer)
                commit = asyncio.create_task(consumer.commit())
                await anext(consumer)
                await commit
            assert [one.position for one in await client.consumers()] == [1]

    asyncio.run(main())
