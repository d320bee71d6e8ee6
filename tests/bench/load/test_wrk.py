"""Parsing the report of wrk."""

from __future__ import annotations

import pytest

from bench.load import wrk
from bench.load.wrk import WrkResult

WRK = """Running 2s test @ http://127.0.0.1:1
  Latency Distribution
     50%  {p50}
     75%    2.00ms
     99%    1.50s
  Socket errors: connect 0, read 1, write 0, timeout 2
  Non-2xx or 3xx responses: 4
Requests/sec:   {rate}
"""


@pytest.mark.parametrize(("p50", "expected_ms"), [("812.00us", 0.812), ("3.50ms", 3.5), ("1.20s", 1200.0)])
def test_units(p50: str, expected_ms: float) -> None:
    assert wrk._parse_report(WRK.format(p50=p50, rate="1234.5")) == WrkResult(1234.5, expected_ms, 1500.0, 7)


def test_several_runs_become_one_figure() -> None:
    runs = [WrkResult(10.0, 1.0, 5.0, 1), WrkResult(30.0, 3.0, 9.0, 0), WrkResult(20.0, 2.0, 7.0, 0)]
    assert wrk.median_of(runs) == WrkResult(20.0, 2.0, 7.0, 1)
