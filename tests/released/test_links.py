"""The links to the manual that a release prints, or installs in alert rules and units, keep working."""

from __future__ import annotations

import subprocess

import pytest

from tests.documentation.pages import PROJECT
from tests.documentation.test_pages import anchors
from tests.released.releases import NAMES

pytestmark = pytest.mark.long

LINK = r"docs/[a-z0-9/_-]+\.md(#[a-z0-9_-]+)?"
SHIPPED = ("vaultdb", "monitor", "launcher.py", "bin", "config", "packaging")
NEVER_PRINTED = {
    "docs/benchmarks.md",
    "docs/client.md",
    "docs/containers.md",
    "docs/data-model.md",
    "docs/http.md",
    "docs/log.md",
    "docs/protocol.md",
    "docs/reads.md",
    "docs/testing.md",
    "docs/writes.md",
}
"""The former pages that releases up to 0.2.0 name only in comments and docstrings. They need no redirect."""


def resolves(link: str) -> bool:
    page, _, anchor = link.partition("#")
    return (PROJECT / page).is_file() and (not anchor or anchor in anchors(page))


@pytest.mark.parametrize("commit", [*NAMES, "HEAD"])
def test_the_links_of_a_release_resolve(commit: str) -> None:
    if subprocess.run(["git", "cat-file", "-e", commit], cwd=PROJECT, capture_output=True).returncode:
        pytest.skip(f"this checkout does not have the commit {commit}")
    # The search fails if it finds no link.
    found = subprocess.check_output(["git", "grep", "-IhoE", LINK, commit, "--", *SHIPPED], cwd=PROJECT, text=True)
    broken = {link for link in set(found.split()) if not resolves(link)}
    assert broken <= (set() if commit == "HEAD" else NEVER_PRINTED)
