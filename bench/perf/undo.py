"""Measures how long it takes to undo a wrong delete: an export and a revert of many deleted keys.

    python -m bench undo [--keys 200000] [--retained]

One node gets the keys, with values of 100 bytes in random order. They are exported, deleted, exported as they were, and
reverted. With `--retained`, a retention rule keeps them, and the shared history no longer has them. The exit status is
0 only if both exports are equal, and the second takes at most three times as long as the first.
"""

from __future__ import annotations

import filecmp

from bench.harness import tables
from bench.harness.cluster import LocalCluster
from bench.harness.results import plain_parser
from bench.perf.large_data import load, seconds_of
from vaultdb import Client

COLUMNS = ("deleted keys", "retained by", "export before deletion (s)", "export --at (s)", "revert (s)")
RATIO_MAX = 3.0
_PREFIX = "key-"


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--keys", type=int, default=200_000)
    parser.add_argument("--retained", action="store_true")
    arguments = parser.parse_args()
    settings = {"storage.history_revisions": "1"} if arguments.retained else {}
    with LocalCluster(1, settings=settings) as cluster, Client(f"{cluster.host}:{cluster.base_port}") as client:
        before, after = (str(cluster.directory / f"{name}.jsonl") for name in ("before", "after"))
        if arguments.retained:
            client.set_retention(_PREFIX)
        load(cluster, arguments.keys)
        revision = str(client.put("marker", b""))
        present_s = seconds_of(cluster, "export", before, "--prefix", _PREFIX)
        seconds_of(cluster, "del", "--prefix", _PREFIX, "--yes")
        past_s = seconds_of(cluster, "export", after, "--prefix", _PREFIX, "--at", revision)
        revert_s = seconds_of(cluster, "revert", _PREFIX, "--to", revision, "--yes")
        assert filecmp.cmp(before, after, shallow=False), "the exports differ"
        assert sum(1 for _ in client.scan(_PREFIX, keys_only=True)) == arguments.keys, "keys are missing"
    kept_by = "a retention rule" if arguments.retained else "the shared history"
    seconds = (f"{one:.1f}" for one in (present_s, past_s, revert_s))
    print(tables.table(COLUMNS, [(f"{arguments.keys:,}", kept_by, *seconds)]))
    print(f"The export of the past takes {past_s / present_s:.1f} times as long.")
    return 0 if past_s <= RATIO_MAX * present_s else 1
