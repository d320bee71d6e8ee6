"""Programs and commands that were copied from the documentation of a release keep working."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster
from tests.documentation import tutorial
from tests.documentation.workplace import Sandbox
from tests.patient import PatientCluster
from tests.released import pages
from tests.released.releases import PAGES, read, releases_with

pytestmark = [pytest.mark.system, pytest.mark.long]


def distinct_pages(kind: str) -> list[tuple[Path, str]]:
    """Return the recorded pages that have examples of this kind, except those that a later release repeats."""
    found: dict[str, tuple[Path, str]] = {}
    for release in releases_with(PAGES):
        for page, recorded in read(release, PAGES).items():
            if examples := [example | {"line": 0} for example in recorded[kind]]:
                found[repr(examples)] = release, page
    return list(found.values())


def named(part: Path | str) -> str:
    return part if isinstance(part, str) else part.name


@pytest.fixture
def node() -> Iterator[LocalCluster]:
    """Each page gets its own node, because deleting keys resets neither tapes nor idempotency keys."""
    with PatientCluster(1) as running:
        yield running


@pytest.mark.parametrize(("release", "page"), distinct_pages("programs"), ids=named)
def test_the_programs_of_a_page_run(
    release: Path, page: str, node: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("VAULTDB_NODES", f"127.0.0.1:{node.base_port}")
    tutorial.run(pages.programs(read(release, PAGES), page), node)


@pytest.mark.parametrize(("release", "page"), distinct_pages("commands"), ids=named)
def test_the_commands_of_a_page_run(release: Path, page: str) -> None:
    with Sandbox() as place:
        for command in pages.commands(read(release, PAGES), page):
            place.run(command)
