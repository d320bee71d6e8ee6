"""The report of the longest lists, and of the consumer groups with the most lag."""

import hashlib

import pytest

from tests.api.resp.test_pages import port, with_list
from vaultdb.api.gateway.scans.views import ViewScan
from vaultdb.api.http.operations import backlog
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import ScanSpec

__all__ = ["port"]


@with_list
async def test_queues_are_ranked_by_what_is_waiting(port):
    lines = ["RPUSH q:short 1", "RPUSH q:long 1 2 3", "SADD q:set 1 2 3 4", "XADD q:unread * f v"]
    lines += [f"XADD q:s {number} f v" for number in (1, 2, 3)]
    lines += [f"XGROUP CREATE q:s {group}" for group in ("done $", "stuck 2", "late 1", "new 0")]
    await port.ask_all(*map(str.split, lines), ("XREADGROUP", "GROUP", "stuck", "c", "STREAMS", "q:s", ">"))
    found = await backlog.report(port.node, ScanSpec(Range.of_prefix(b"q:")))
    assert found["lists"] == [{"key": "q:long", "length": 3}, {"key": "q:short", "length": 1}]
    groups = [(group["name"], group["undelivered"], group["pending"]) for group in found["groups"]]
    assert (groups, found["complete"]) == ([("new", 3, 0), ("late", 2, 0), ("stuck", 0, 1)], True)


@pytest.mark.parametrize(
    ("crowd", "queue"),
    [
        ("rq:job:{id}", "rq:queue:mail"),
        ("bull:mail:{number}", "bull:mail:wait"),
        ("celery-task-meta-{id}", "default"),
        ("user:{number}:name", "user:signups"),
    ],
)
@with_list
async def test_a_queue_is_found_behind_many_keys_without_reading_them(port, monkeypatch, crowd, queue):
    for name, value in ("_BATCH_KEYS", 10), ("_EXACT_WORK", 50), ("_WORK_MAX", 300):
        monkeypatch.setattr(backlog, name, value)
    keys = [crowd.format(number=number, id=hashlib.sha256(b"%d" % number).hexdigest()) for number in range(1_000)]
    await port.ask_all(("MSET", *(part for key in keys for part in (key, ""))), ("RPUSH", queue, "job"))
    read, fetch = [], ViewScan.next

    async def counted(*arguments):
        read.extend(rows := await fetch(*arguments))
        return rows

    monkeypatch.setattr(ViewScan, "next", counted)
    found = await backlog.report(port.node, ScanSpec())
    assert ([one["key"] for one in found["lists"]], found["complete"]) == (["l", queue], False)
    assert len(read) < 300
    read.clear()
    monkeypatch.setattr(backlog, "_after_similar", lambda *_: b"")
    assert not (await backlog.report(port.node, ScanSpec()))["complete"]
    assert len(read) <= 310, "the work is bounded even if nothing can be skipped"
