"""Contention is the share of the time for which the process has waited for a core."""

from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S
from vaultdb.runtime.contention import CpuContention


def test_contention_begins_with_long_waits_and_ends_with_short_ones(tmp_path):
    statistics = tmp_path / "schedstat"
    contention, waited_ms, found = CpuContention(statistics), 0, []
    for second, wait_ms in enumerate([0, 100, 400, 100, 20, 100], 1):
        waited_ms += wait_ms
        statistics.write_text(f"{second * 600 * NS_PER_MS} {waited_ms * NS_PER_MS} 7\n")
        found.append(contention.check(second * NS_PER_S))
    assert found == [False, False, True, True, False, False]


def test_a_kernel_without_statistics_shows_no_contention(tmp_path):
    assert not CpuContention(tmp_path / "missing").check(NS_PER_S)
