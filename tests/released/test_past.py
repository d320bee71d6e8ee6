"""History written by an earlier program version reads the same as before, and its retention rules keep working."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster
from tests.released import past, state
from tests.released.documents import Document
from tests.released.releases import PAST, read
from vaultdb.api.http.models.queries import parse_time
from vaultdb.api.model.history import format_time

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.mark.parametrize("folder", past.FOLDERS, ids=lambda folder: folder.name)
def test_history_queries_are_answered_as_before(folder: Path, tmp_path: Path) -> None:
    recorded = read(folder, PAST)
    with state.running_on(state.unpack(folder, "past", tmp_path), past.SETTINGS) as cluster:
        assert past.answers(cluster, recorded["revision"]) == recorded["answers"]
        assert cluster.request(1, "GET", "/cluster/version").json["in_use"] == recorded["in_use"]
        assert cluster.request(1, "GET", "/retention").json["rules"] == recorded["rules"]
        _check_times(cluster, recorded)

        state.upgrade(cluster)
        cluster.launch("retention", "set", "limits/", "--all")
        past.wait_for_rules(cluster, range(state.NODES))
        before = cluster.put(0, "limits/a", "later").json["revision"]
        cluster.put(0, "limits/a", "last")
        for node in range(state.NODES):
            assert cluster.request(node, "GET", f"/key/limits/a?revision={before}").json == {"limits/a": "later"}
        cluster.digests()


def _check_times(cluster: LocalCluster, recorded: Document) -> None:
    """Read at the time of each change and just before it. Each read must be exact, or be rejected because its time
    precedes the retained history.
    """
    for _ in range(30):  # push the recorded changes out of the event history
        cluster.put(1, "prices/a", "1")
    answered = 0
    for key in ("limits/a", "limits/b", "locks/eod", "locks/leased"):
        changes = recorded["answers"][f"/history?key={key}&revision={recorded['revision']}"]
        timed = [(parse_time(one["time"]) if "time" in one else 0, one.get("value")) for one in changes]
        for query_ms in {time_ms - before for time_ms, _ in timed if time_ms for before in (0, 1)}:
            reply = cluster.request(1, "GET", f"/key/{key}?at={format_time(query_ms)}")
            if reply.status == 410:
                assert query_ms < parse_time(reply.json["oldest_time"])
                continue
            value = next((value for time_ms, value in timed if time_ms <= query_ms), None)
            assert (reply.status, reply.json.get(key)) == (404 if value is None else 200, value), reply
            answered += 1
    assert answered >= 4
