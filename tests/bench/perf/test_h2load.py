"""The check against h2load counts only reads that returned a value."""

import pytest

from bench.perf.ycsb.h2load import parse_rate

REPORT = """finished in 3.00s, 416.67 req/s, 80.00KB/s
requests: 1000 total, 1013 started, 1000 done, 1000 succeeded, 0 failed, 0 errored, 0 timeout
status codes: 1000 2xx, 0 3xx, 0 4xx, 0 5xx
traffic: 195.31KB (200000) total, 3.91KB (4000) headers (space savings 93.00%), 166.02KB (170000) data
"""


def test_the_rate_is_read_from_the_report() -> None:
    assert parse_rate(REPORT) == 416.67


@pytest.mark.parametrize(("good", "bad"), [("0 failed", "10 failed"), ("(170000)", "(0)"), ("1000 succ", "0 succ")])
def test_failed_reads_have_no_rate(good: str, bad: str) -> None:
    with pytest.raises(OSError, match="failed"):
        parse_rate(REPORT.replace(good, bad))
