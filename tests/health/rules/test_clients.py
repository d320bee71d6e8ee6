"""Findings about clients."""

import pytest

from tests.health.builders import answer, findings_by_code, observed


def test_unsupported_commands_are_reported_for_ten_minutes():
    def reasons(*ages_ms, **more):
        uses = [{"command": "PFADD", "client": "desk", "count": 1, "age_ms": age_ms} | more for age_ms in ages_ms]
        return [
            one.why for one in findings_by_code(observed(1, answer(1, api={"redis": {"unsupported": uses}}))).values()
        ]

    assert reasons(600_000) == []
    assert reasons(599_999, 600_000) == ["PFADD from desk (once)"]
    assert reasons(0, reason="count with a set") == ["PFADD from desk (once: count with a set)"]
    assert reasons(*range(7))[0].endswith("(once) and 2 more")


def test_a_large_hash_is_named_with_the_remedy():
    def message(key):
        status = answer(1, api={"redis": {"large_hash": {"key": key, "size_bytes": 900_000}}})
        (finding,) = findings_by_code(observed(1, status)).values()
        return finding.message(0)

    assert all(part in message('"unacked"') for part in ('the hash "unacked"', "900 kB", "api.json_hash_bytes_max"))
    assert "rewrites a large hash" in message(None)


@pytest.mark.parametrize(
    ("process", "table", "count", "severity"),
    [
        ("storage", "sessions", 79_999, None),
        ("storage", "sessions", 80_000, "warning"),
        ("storage", "sessions", 95_000, "critical"),
        ("storage", "leases", 100_000, "critical"),
        ("storage", "idempotency_keys", 1_000_000, "warning"),
        ("storage", "retention_rules", 80, "warning"),
        ("api", "tokens", 800, "warning"),
        ("api", "roles", 80, "warning"),
    ],
)
def test_a_table_that_is_nearly_full_is_reported(process, table, count, severity):
    found = findings_by_code(observed(1, answer(1, **{process: {"tables": {table: count}}})))
    expected = [("table_fills", table, severity)] if severity else []
    assert [(one.code, one.part, one.severity) for one in found.values()] == expected
