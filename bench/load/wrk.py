"""Runs wrk and parses its report. It is used only to measure TLS, which player.c does not support."""

from __future__ import annotations

import re
import statistics
import subprocess
import tempfile
from collections.abc import Iterable
from typing import NamedTuple

_UNITS_MS = {"us": 0.001, "ms": 1.0, "s": 1000.0}
_SCRIPT = """
local requests, at = {}, 0
for request in io.open('%s', 'rb'):read('*a'):gmatch('[^%%z]+') do requests[#requests + 1] = request end
function request()
  at = at %% #requests + 1
  return requests[at]
end
"""


class WrkResult(NamedTuple):
    """The throughput, latencies and number of failed requests that wrk reports."""

    per_second: float
    p50_ms: float
    p99_ms: float
    failed: int


def measure(url: str, requests: Iterable[bytes], connections: int, seconds: int) -> WrkResult:
    """Run wrk for `seconds`, sending the requests in rotation."""
    with tempfile.NamedTemporaryFile() as prepared, tempfile.NamedTemporaryFile("w", suffix=".lua") as script:
        prepared.write(b"\0".join(requests))
        prepared.flush()
        script.write(_SCRIPT % prepared.name)
        script.flush()
        line = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--latency", "-s", script.name, url]
        return _parse_report(subprocess.run(line, check=True, stdout=subprocess.PIPE, text=True).stdout)


def median_of(figures: list[WrkResult]) -> WrkResult:
    """Return the median of several runs."""
    per_second, p50_ms, p99_ms, _ = (statistics.median(column) for column in zip(*figures, strict=True))
    return WrkResult(per_second, p50_ms, p99_ms, failed=sum(figure.failed for figure in figures))


def _parse_report(report: str) -> WrkResult:
    failed = sum(map(int, re.findall(r"Non-2xx or 3xx responses: (\d+)", report)))
    failed += sum(sum(map(int, re.findall(r"\d+", line))) for line in re.findall(r"Socket errors: (.*)", report))
    return WrkResult(_number(report, r"Requests/sec:\s+"), _duration(report, "50%"), _duration(report, "99%"), failed)


def _number(report: str, before: str) -> float:
    found = re.search(before + r"([\d.]+)", report)
    if found is None:
        raise ValueError(f"wrk's report has no {before!r}:\n{report}")
    return float(found[1])


def _duration(report: str, percentile: str) -> float:
    found = re.search(rf"{percentile}\s+([\d.]+)(us|ms|s)\b", report)
    if found is None:
        raise ValueError(f"wrk's report has no {percentile}:\n{report}")
    return float(found[1]) * _UNITS_MS[found[2]]
