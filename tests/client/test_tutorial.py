"""The programs on a documentation page run unchanged and in order, and print the output that the page shows."""

from __future__ import annotations

import pytest

from bench.harness.cluster import LocalCluster
from tests.documentation import tutorial

pytestmark = pytest.mark.system


@pytest.mark.parametrize(
    "page",
    [
        "README.md",
        "docs/developing/client.md",
        "docs/developing/recipes.md",
        "docs/developing/tapes.md",
        "docs/developing/transactions.md",
    ],
)
def test_the_programs_of_a_page_run(
    page: str, node: LocalCluster, address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("VAULTDB_NODES", address)
    programs = tutorial.programs_of(page)
    assert programs
    tutorial.run(programs, node)
