"""The audit log records admin requests."""

from __future__ import annotations

from typing import Any

import pytest
from structlog.testing import capture_logs

from vaultdb.api.auth.admin_audit import AdminAudit
from vaultdb.api.auth.write_audit import WriteAudit
from vaultdb.api.model.results import WriteOutcome, WriteResult
from vaultdb.config import LoggingSettings
from vaultdb.errors import Busy, Unknown
from vaultdb.kv import commands
from vaultdb.runtime import logs


@pytest.fixture(autouse=True)
def _all_levels(_quiet_logs: None) -> None:
    logs.configure(LoggingSettings(level="info"))


@pytest.mark.parametrize(
    ("status", "event"),
    [
        (201, "token made"),
        (403, "order refused"),
        (409, "order refused"),
        (503, "order refused"),
        (504, "order with unknown outcome"),
        (0, "order with unknown outcome"),
    ],
)
def test_an_admin_request_is_logged_as_done_only_if_it_succeeded(status: int, event: str) -> None:
    """Promise: "token made" is logged only for tokens that were created. Planted bug: it is also logged for rejected
    requests.
    """
    with capture_logs() as lines, AdminAudit("token made", b"/auth/tokens", b"{}", b"r1", None, "10.0.0.1") as order:
        order.status = status
    (line,) = lines
    assert (line["event"], line["status"], line["address"]) == (event, status, "10.0.0.1")
    assert line.get("order", line["event"]) == "token made"


def test_the_audit_log_is_written_at_every_level(capfd: pytest.CaptureFixture[str]) -> None:
    """Catches: a node with `logging.level = "warning"` did not record who created tokens."""
    logs.configure(LoggingSettings(level="error"))
    logs.logger("api").warning("nothing of this level")
    with AdminAudit("token made", b"/auth/tokens", b"{}", b"r1", None, "::1") as order:
        order.status = 201
    written = capfd.readouterr().err
    assert '"component": "audit"' in written
    assert "token made" in written
    assert "nothing" not in written


PUT = commands.put([(b"users/1", b""), (b"other", b"")])
APPEND = commands.append(b"users/", b"")
TXN = commands.txn(
    [], [commands.op_get(b"users/1"), commands.op_delete(b"users/2")], [commands.op_put(b"users/3", b"")]
)


@pytest.mark.parametrize(
    ("command", "outcome", "expected"),
    [
        (PUT, WriteResult(5, 2), {"event": "write", "revision": 5, "keys": ["users/1"], "count": 1}),
        (PUT, WriteResult(0, 0, queued=True), {"event": "write", "revision": None, "keys": ["users/1"]}),
        (PUT, WriteResult(5, 2, replayed=True), None),
        (PUT, Unknown("no answer"), {"event": "write with unknown outcome", "keys": ["users/1"]}),
        (PUT, Busy("too much"), None),
        (commands.put([(b"other", b"")]), WriteResult(5, 1), None),
        (TXN, WriteResult(5, 1, body=[True, [None, 1]]), {"keys": ["users/2"]}),
        (TXN, WriteResult(5, 1, body=[False, [None]]), {"keys": ["users/3"]}),
        (commands.delete([b"users/1"]), WriteResult(5, 0), None),
        (commands.increment(b"users/n", 1), WriteResult(5, 1), {"keys": ["users/n"]}),
        (APPEND, WriteResult(5, 1, body=7), {"keys": [f"users/{7:020}"]}),
        (APPEND, Unknown("no answer"), {"event": "write with unknown outcome", "keys": ["users/"]}),
        (commands.txn([], [APPEND]), WriteResult(5, 1, body=[True, [7]]), {"keys": [f"users/{7:020}"]}),
        (commands.append(b"user", b""), WriteResult(5, 1, body=7), None),
        (commands.delete_range(b"a", b""), WriteResult(5, 3), {"start": "a", "end": ""}),
        (commands.delete_range(b"v", b""), WriteResult(5, 3), None),
    ],
    ids=str,
)
def test_writes_to_audited_prefixes_are_logged(
    command: commands.Command, outcome: WriteOutcome, expected: dict[str, Any] | None
) -> None:
    """Promise: searching the audit log for a key finds the writes that changed it, and no others."""
    ended: list[WriteOutcome] = []
    with capture_logs() as lines:
        WriteAudit(["users/"]).wrap_callback([command], "ada", ended.extend)([outcome])
    assert ended == [outcome]
    assert len(lines) == (expected is not None)
    if expected is not None:
        assert lines[0].items() >= {"identity": "ada", "component": "audit", **expected}.items()


def test_a_transaction_with_an_unknown_outcome_is_logged_with_both_branches() -> None:
    command = commands.txn([], [commands.op_put(b"a/1", b"")], [commands.op_delete(b"a/2")])
    with capture_logs() as events:
        WriteAudit(["a/"]).wrap_callback([command], "desk", lambda _: None)([Unknown("timeout")])
    assert [event["keys"] for event in events] == [["a/1", "a/2"]]
