"""Until a cluster of release 0.3.0 has been upgraded, it refuses only what version 6 of the commands adds."""

from __future__ import annotations

from decimal import Decimal

import pytest

from bench.harness.cluster import ROOT
from tests.processes import PATIENCE_S
from tests.released import state
from tests.released.releases import HERE
from tests.released.test_rolling_upgrade import MixedNodes, check_out
from vaultdb import Client
from vaultdb.client import DECIMAL, Key, Transaction
from vaultdb.errors import ChangeRefused

pytestmark = [pytest.mark.system, pytest.mark.long]

OLD, NEW = 0, 1


def count(tx: Transaction[Decimal]) -> None:
    tx.put("count", (tx.get("count") or Decimal(0)) + 1)


def test_a_mixed_cluster_agrees_and_refuses_the_additions_until_the_upgrade() -> None:
    with (
        MixedNodes(3, check_out(HERE / "c7fe603")) as cluster,
        Client(f"{cluster.host}:{cluster.ports(OLD)['http']}", codec=DECIMAL, timeout_s=PATIENCE_S) as old,
        Client(f"{cluster.host}:{cluster.ports(NEW)['http']}", codec=DECIMAL, timeout_s=PATIENCE_S) as new,
    ):
        additions = (
            lambda: new.transact(lambda tx: tx.increment("sum", len(tx.scan("count")))),
            lambda: new.txn(Key("count").value >= 2, then=Key("sum").increment()),
            lambda: new.increment("sum", Decimal("0.5")),
        )
        cluster.replace(NEW, ROOT)
        for addition in additions:
            with pytest.raises(ChangeRefused, match="vaultdb cluster upgrade"):
                addition()
        assert [old.increment("whole"), new.increment("whole")] == [1, 2]
        old.transact(count)
        new.transact(count)
        assert old.transact(lambda tx: tx.get_many(["count", "sum"])) == {"count": 2}
        cluster.digests()

        cluster.replace_all(ROOT)
        state.upgrade(cluster)
        for addition in additions:
            addition()
        assert old.get("sum") == Decimal("2.5")
        cluster.digests()
