"""The scripts of the Debian package, run without building it."""

from __future__ import annotations

import itertools
import os
import shutil
import subprocess
from pathlib import Path

import pytest

PACKAGING = Path(__file__).parents[2] / "packaging"
PURGED = """
mount -t tmpfs tmpfs /etc && mount -t tmpfs tmpfs /var/lib
mkdir -p /etc/vaultdb/keys /var/lib/vaultdb/node0
touch /etc/vaultdb/production.toml /etc/vaultdb/node.env /etc/vaultdb/keys/node0.key
sh "$0" purge && find /etc /var/lib -mindepth 1
"""


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("unshare"), reason="NOT TESTED: only root makes namespaces")
def test_a_purge_leaves_no_keys_behind() -> None:
    """Planted bug: the purge deletes only the configuration."""
    command = ["unshare", "--mount", "sh", "-euc", PURGED, str(PACKAGING / "debian" / "postrm")]
    done = subprocess.run(command, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (0, ""), done.stderr


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("dpkg") or not shutil.which("git"), reason="NOT TESTED: dpkg or git not found")
def test_each_build_has_a_higher_version(tmp_path: Path) -> None:
    """Planted bug: every build has the version of the release, so apt considers a newer build already installed."""
    script = tmp_path / "packaging" / "build_number.sh"
    script.parent.mkdir()
    shutil.copy(PACKAGING / "build_number.sh", script)
    identity = {f"GIT_{who}_{what}": "somebody" for who in ("AUTHOR", "COMMITTER") for what in ("NAME", "EMAIL")}

    def git(*arguments: str, when: str) -> None:
        variables = {**os.environ, **identity, "GIT_COMMITTER_DATE": when, "GIT_AUTHOR_DATE": when}
        subprocess.run(["git", *arguments], cwd=tmp_path, env=variables, check=True, capture_output=True)

    def version() -> str:
        return "0.2.0" + subprocess.run([script], capture_output=True, text=True, check=True).stdout.strip()

    versions = ["0.2.0"]
    git("init", when="")
    git("add", ".", when="")
    for when in ("2026-01-02T03:04:05Z", "2026-01-02T03:04:06Z"):
        git("commit", "--allow-empty", "-m", "change", when=when)
        versions.append(version())
    assert versions[1] == "0.2.0+20260102.030405"
    (tmp_path / "new").touch()
    versions += [version(), "0.2.1"]
    for older, newer in itertools.pairwise(versions):
        subprocess.run(["dpkg", "--compare-versions", older, "lt", newer], check=True)
