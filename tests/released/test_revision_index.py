"""Release 3e3d948 retains changes without indexing them by revision. They are listed anyway, after each downgrade."""

from __future__ import annotations

import pytest

from bench.harness.cluster import ROOT
from tests.processes import PATIENCE_S
from tests.released import past
from tests.released.releases import HERE
from tests.released.test_rolling_upgrade import MixedNodes, check_out
from vaultdb import Client

pytestmark = [pytest.mark.system, pytest.mark.long]

_HISTORY = 3


def test_changes_are_listed_whichever_program_has_retained_them() -> None:
    older = check_out(HERE / "3e3d948")
    with (
        MixedNodes(1, older, settings={"storage.history_revisions": str(_HISTORY)}) as cluster,
        Client(f"127.0.0.1:{cluster.base_port}", timeout_s=PATIENCE_S) as client,
    ):
        client.set_retention("risk/")
        past.wait_for_rules(cluster, range(1))
        written = []
        for number, following in enumerate((ROOT, older, ROOT)):
            written.append(client.put("risk/a", b"%d" % number))
            for _ in range(_HISTORY + 1):
                client.put("other", b"")
            cluster.replace(0, following)
            assert [version.revision for version in client.history("risk/a")] == written[::-1]
            if following is ROOT:
                changes = client.changes("risk/", from_revision=written[0])
                assert ([change.revision for change in changes], changes.missing_before) == (written, None)
                with client.watch("risk/", from_revision=written[0]) as watch:
                    assert [next(watch).revision for _ in written] == written
