"""Tests of the rules about disks, links, clocks, certificates and tokens."""

from __future__ import annotations

from typing import Any

import pytest

from tests.health.builders import NOW_MS, answer, findings_by_code, observed
from vaultdb.health.evaluation import is_fault
from vaultdb.health.findings import Finding, Severity

DAY_MS = 24 * 3600 * 1000


@pytest.mark.parametrize(
    ("node", "effect"),
    [(0, "every write waits for it"), (1, "clients are not affected as long as enough other disks are fast")],
)
def test_a_slow_disk(node: int, effect: str) -> None:
    sync = {"typical_ms": 300.4, "since_ms": NOW_MS - 61_000}
    findings = findings_by_code(observed(node, answer(node, consensus={"sync": sync}), host="vault1"))
    expected = f"The disk of node{node} takes 300 ms per sync (for 1m01s); {effect}"
    assert findings["slow_disk"].message(NOW_MS) == expected
    assert findings["slow_disk"].remedy.host == "vault1"
    assert findings_by_code(observed(1, answer(1, consensus={"sync": sync | {"since_ms": None}}))) == {}


@pytest.mark.parametrize(("for_ms", "is_reported"), [(60_000, False), (125_000, True)])
def test_slow_writes_are_found_unless_an_election_explains_them(for_ms: int, is_reported: bool) -> None:
    machine = {"writes": {"p99_ms": 2_500, "since_ms": NOW_MS - for_ms}}
    results = [one.what for one in findings_by_code(observed(1, answer(1, machine=machine))).values()]
    assert results == (["The p99 write latency of node1 is 2,500 ms"] if is_reported else [])


def test_durations_are_corrected_to_the_observers_clock() -> None:
    sync = {"typical_ms": 1234, "since_ms": NOW_MS - 61_000 + 4_000}
    finding = findings_by_code(observed(1, answer(1, consensus={"sync": sync}), clock_ahead_ms=4_000))["slow_disk"]
    assert finding.message(NOW_MS).startswith("The disk of node1 takes 1230 ms per sync (for 1m01s)")


def test_a_full_disk_and_one_that_is_filling_up() -> None:
    left = {"disk_free_bytes": 92 << 20}
    finding = findings_by_code(observed(1, answer(1, consensus=left, machine={"disk_full_in_s": 10_900})))["disk_fills"]
    assert finding.message(NOW_MS) == (
        "The disk of node1 will be full in about 3 hours: 92 MiB left; it will refuse writes then"
    )
    findings = findings_by_code(
        observed(1, answer(1, consensus=left | {"disk_full": True}, machine={"disk_full_in_s": 0}))
    )
    assert [*findings] == ["disk_full"]
    assert findings["disk_full"].severity is Severity.CRITICAL


@pytest.mark.parametrize(
    ("measured", "fault"),
    [
        ({"round_trip_ms": 0.4, "lost_percent": 20.2}, "loses about 20 % of the packets"),
        ({"round_trip_ms": 250.0, "lost_percent": 0}, "has a round-trip time of 250 ms"),
    ],
)
def test_a_bad_link_is_reported_with_both_endpoints(measured: dict[str, Any], fault: str) -> None:
    link = {"id": 3, "connected": True, "bad_ms": 5_000, **measured}

    def findings(host: str, **changes: Any) -> dict[str, Finding]:
        return findings_by_code(observed(1, answer(1, consensus={"peers": [link | changes]}), host=host))

    finding = findings("10.0.0.1")["bad_link"]
    assert finding.what == f"The link from node1 to node3 {fault}"
    assert (finding.node, finding.part) == ("node1", "node3")
    assert finding.since_ms == NOW_MS - 5_000
    assert "bad_link" not in findings("10.0.0.1", bad_ms=None) | findings("127.0.0.1")


def test_the_clock_that_differs_from_most_is_wrong() -> None:
    """Planted bug: blaming every node when the observer's own clock is wrong."""
    assert findings_by_code(*(observed(i, answer(i), clock_ahead_ms=30_000) for i in range(5))) == {}
    findings = findings_by_code(observed(3, answer(3), clock_ahead_ms=-30_000))
    assert findings["clock_off"].what == "The clock of node3 is 30s behind those of the other nodes"


@pytest.mark.parametrize(
    ("left_ms", "expected"),
    [
        (31 * DAY_MS, None),
        (5 * DAY_MS, "expires in 5 days"),
        (3 * 3_600_000, "expires in 3 hours"),
        (-1, "has expired"),
    ],
)
def test_certificates_and_tokens_about_to_expire(left_ms: int, expected: str | None) -> None:
    ends_ms = NOW_MS + left_ms
    machine = {"certificate": {"ends_ms": ends_ms}, "tokens": [{"name": "desk7", "ends_ms": ends_ms}]}
    findings = findings_by_code(*(observed(i, answer(i, machine=machine)) for i in range(5)))
    if expected is None:
        assert findings == {}
    else:
        assert findings["certificate"].what == f"The certificate of node0 {expected}"
        assert findings["token_ends"].what == f"The token desk7 {expected}"


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        ("certificate has expired", "The certificate of node1 has expired; clients"),
        ("unable to get issuer", "The certificate of node1 is not accepted: unable to get issuer; clients"),
    ],
)
def test_a_certificate_that_callers_refuse(fault: str, expected: str) -> None:
    """Promise: the finding is the same whether the observer is still connected to the node or cannot connect."""
    connected = observed(1, answer(1, machine={"certificate": {"ends_ms": None, "fault": fault}}))
    for one in (connected, observed(1, f"its certificate is not accepted: {fault}", certificate_error=fault)):
        findings = findings_by_code(one)
        assert [*findings] == ["certificate"]
        assert findings["certificate"].message(NOW_MS).startswith(expected)
        assert findings["certificate"].remedy.command == "vaultdb config keys node1"
        assert is_fault(findings["certificate"])


def test_a_certificate_that_expired_since_its_node_last_checked() -> None:
    finding = findings_by_code(observed(1, answer(1, machine={"certificate": {"ends_ms": NOW_MS - 1}})))["certificate"]
    assert (finding.what, finding.severity) == ("The certificate of node1 has expired", Severity.CRITICAL)


@pytest.mark.parametrize(
    ("ages_ms", "expected"),
    [
        ([None, None], None),
        ([DAY_MS], None),
        ([3 * DAY_MS], "The newest verified backup is 3 days old"),
        ([3 * DAY_MS, DAY_MS], None),
        ([NOW_MS, None], "There is no verified backup in /backups"),
    ],
)
def test_backups_that_stopped_coming(ages_ms: list[int | None], expected: str | None) -> None:
    """Promise: the newest backup that any node sees is used.

    Planted bug: machines without the backup directory report a missing backup.
    """

    def backup(age_ms: int | None) -> dict[str, object] | None:
        if age_ms is None:
            return None
        return {"dir": "/backups", "created_ms": NOW_MS - age_ms, "age_max_ms": 2 * DAY_MS}

    nodes = [observed(i, answer(i, machine={"backup": backup(age_ms)})) for i, age_ms in enumerate(ages_ms)]
    finding = findings_by_code(*nodes).get("no_backup")
    assert (finding and finding.what) == expected
    assert finding is None or finding.remedy.command.startswith("vaultdb backup /backups/20")


def test_a_backup_directory_that_a_node_cannot_read() -> None:
    """Promise: an unreadable directory is not treated as empty, and a recent backup seen by another node is enough."""
    closed = {"dir": "/my backups", "created_ms": 0, "age_max_ms": DAY_MS, "fault": "Permission denied"}
    empty, full = ({"dir": "/backups", "created_ms": ms, "age_max_ms": DAY_MS} for ms in (0, NOW_MS))
    nodes = [observed(i, answer(i, machine={"backup": backup})) for i, backup in enumerate((empty, closed, full))]
    finding = findings_by_code(*nodes[:2])["no_backup"]
    assert finding.message(NOW_MS).startswith(
        "The directory of backups /my backups cannot be read: Permission denied; "
    )
    assert finding.remedy.command == "namei -l '/my backups'"
    assert "no_backup" not in findings_by_code(*nodes)
