"""Runs the demo as a user would, on a fresh cluster and with fewer trading days."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from unittest.mock import Mock

import pytest
from rich.console import Console

from bench.harness.cluster import ROOT, LocalCluster
from vaultdb import Client
from vaultdb.client import TEXT
from vaultdb.demo import scenario
from vaultdb.demo.prices import dated_prices, trading_days
from vaultdb.errors import Conflict
from vaultdb.testing import MemoryNode

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_the_data_set_is_whole() -> None:
    days = trading_days()
    assert len(days) == 8313
    assert sum(len(day.prices) for day in days) == 166_260


def test_demo_on_a_running_cluster_exits_zero_and_says_what_it_verified(fresh_cluster: LocalCluster) -> None:
    done = fresh_cluster.launch("demo", "--days", "100")
    assert "All 2,000 prices are present" in done.stdout
    output = " ".join(done.stdout.split())
    assert "each exactly once, and all 20 positions are correct" in output
    assert f"in the monitor at http://127.0.0.1:{fresh_cluster.monitor_port}" in output
    assert "All 5 nodes hold the same" in output


def test_demo_notices_a_wrong_price(fresh_cluster: LocalCluster) -> None:
    """The demo's verification must fail here, because one expected price was never written and no trades are booked."""
    script = (
        "import sys; from vaultdb import cli; from vaultdb.demo.scenario import Demo; whole = Demo._verify\n"
        "def verify(self):\n"
        "    self._days[7].prices['AAPL'] = '999.0'\n"
        "    return whole(self)\n"
        "Demo._verify = verify\n"
        "from vaultdb.demo.desk import Desk; Desk._book_trades = lambda self: None\n"
        f"sys.argv = ['launcher.py', 'demo', '--days', '100', '--config', {str(fresh_cluster.config_path)!r}]\n"
        "cli.main()"
    )
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 1, done.stdout + done.stderr
    assert "1 of 2,020 prices are missing or wrong" in " ".join(done.stdout.split())
    assert "The booked positions differ" in " ".join(done.stdout.split())


@pytest.fixture
def demo(monkeypatch: pytest.MonkeyPatch) -> Iterator[scenario.Demo]:
    """A short demo on an in-memory node, which holds the prices of an earlier run and an unrelated key."""
    days = trading_days()[:4]
    with MemoryNode() as node, Client(node.address, codec=TEXT) as client:
        client.put_many(dated_prices(days[2:3]) | days[2].quotes() | {"price/mine": "1"})
        monkeypatch.setattr(scenario.Demo, "_client_of", lambda *_: client)
        monkeypatch.setattr(scenario.Demo, "_leader", lambda _: "node0")
        yield scenario.Demo(Mock(nodes=range(3)), Console(quiet=True), days)


@pytest.mark.parametrize("key", ["quote/AAPL", "quote/MINE", "price/AAPL/2022-12-28"])
def test_demo_refuses_a_cluster_with_other_prices(demo: scenario.Demo, key: str) -> None:
    revision = demo._client.put(key, "187.40")
    with pytest.raises(Conflict, match=key):
        demo.run(pytest.fail, pytest.fail)
    assert demo._client.snapshot().revision == revision


def test_an_interrupted_demo_restarts_the_leader(demo: scenario.Demo) -> None:
    restarted: list[str] = []
    with pytest.raises(KeyboardInterrupt):
        demo.run(Mock(side_effect=KeyboardInterrupt), restarted.append)
    assert restarted == ["node0"]


def test_entries_that_change_no_key_do_not_make_the_nodes_differ(demo: scenario.Demo) -> None:
    digests = [{"applied_index": index, "revision": 7, "keys": 1, "digest": "ab"} for index in range(3)]
    demo._admin_of = Mock(return_value=Mock(digest=digests.pop))  # type: ignore[method-assign]
    assert demo._wait_for_equal_digests()
