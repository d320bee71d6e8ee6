"""Holds everything that a node knows about its load, and builds the response to GET /load."""

from __future__ import annotations

from base64 import b64encode
from collections import deque
from collections.abc import Callable
from typing import Any

from vaultdb import limits
from vaultdb.api.load.clients import ClientTable
from vaultdb.api.load.hot_keys import KeySampler
from vaultdb.api.load.large_hashes import LargeHashes
from vaultdb.api.load.slow_log import SlowLog, SlowRequest
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns

_Row = dict[str, Any]


class NodeLoad:
    """The load of the last `limits.LOAD_WINDOW_S` seconds. Call `sweep` several times a second."""

    def __init__(self, slow_ms: int = 0) -> None:
        """A request is slow if it takes at least `slow_ms`, unless that is 0."""
        self.clients = ClientTable()
        self.read_keys = KeySampler()
        self.written_keys = KeySampler()
        self.large_hashes = LargeHashes()
        self.slow = SlowLog(slow_ms)
        self.token_limits: Callable[[], list[_Row]] = list
        """Returns the limits of the tokens that have any."""
        self._ends_ns = deque([monotonic_ns()], maxlen=limits.LOAD_WINDOW_S + 1)
        """The boundaries of the one-second intervals for which load is recorded: the start of the oldest interval,
        followed by the end of each interval.
        """

    def sweep(self, now_ns: int) -> None:
        if now_ns - self._ends_ns[-1] >= NS_PER_S:
            self._ends_ns.append(now_ns)
            self.clients.end_second(now_ns)
            self.read_keys.end_second()
            self.written_keys.end_second()

    def report(self, may_read: Callable[[bytes], bool]) -> _Row:
        """Return the fields of GET /load, with only those keys and prefixes for which `may_read` is true."""
        window_s = max(self._ends_ns[-1] - self._ends_ns[0], NS_PER_S) / NS_PER_S
        keys, prefixes = self._busiest(of_prefixes=False), _without_parents(self._busiest(of_prefixes=True))

        def rows(field: str, counts: dict[bytes, tuple[int, int]]) -> list[_Row]:
            return [
                {
                    **_name_fields(field, name),
                    "reads_per_s": round(reads / window_s, 1),
                    "writes_per_s": round(writes / window_s, 1),
                }
                for name, (reads, writes) in counts.items()
                if may_read(name)
            ][: limits.LOAD_KEY_ROWS_MAX]

        return {
            "window_s": round(window_s, 1),
            "clients": self.clients.busiest(window_s),
            "keys": rows("key", keys),
            "prefixes": rows("prefix", prefixes),
            "hidden_keys": sum(not may_read(key) for key in [*keys][: limits.LOAD_KEY_ROWS_MAX]),
            "slow": [_slow_row(request, may_read) for request in self.slow.requests],
            "limits": self.token_limits(),
        }

    def _busiest(self, *, of_prefixes: bool) -> dict[bytes, tuple[int, int]]:
        """Return the reads and writes of the frequent keys or prefixes, busiest first."""
        reads = self.read_keys.estimates(of_prefixes=of_prefixes)
        writes = self.written_keys.estimates(of_prefixes=of_prefixes)
        counts = {name: (reads.get(name, 0), writes.get(name, 0)) for name in reads | writes}
        return dict(sorted(counts.items(), key=lambda row: -sum(row[1])))


def _without_parents(prefixes: dict[bytes, tuple[int, int]]) -> dict[bytes, tuple[int, int]]:
    """Return `prefixes` without those that have the same read and write counts as a longer prefix that begins with
    them.
    """
    return {
        prefix: counts
        for prefix, counts in prefixes.items()
        if not any(same == counts and other != prefix and other.startswith(prefix) for other, same in prefixes.items())
    }


def _slow_row(request: SlowRequest, may_read: Callable[[bytes], bool]) -> _Row:
    row = request._asdict()
    row["duration_ms"] = round(row.pop("duration_ns") / NS_PER_MS, 1)
    return row | (_name_fields("key", request.key) if request.key and may_read(request.key) else {"key": None})


def _name_fields(field: str, name: bytes) -> _Row:
    """Return a key or prefix as text. If it is not UTF-8, the text has escapes, and a second field has its bytes."""
    text = name.decode(errors="backslashreplace")
    return {field: text} if text.encode() == name else {field: text, f"{field}_base64": b64encode(name).decode()}
