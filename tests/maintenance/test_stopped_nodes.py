"""Commands that choose among the data of stopped nodes report what they could not compare."""

# ruff: noqa: F811
from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.maintenance.archives import ArchivedCluster
from tests.maintenance.survivors import CLUSTER_ID, leave
from tests.maintenance.test_backup import command
from tests.maintenance.test_recover import LOG, config, recover  # noqa: F401
from vaultdb.config import Config
from vaultdb.errors import Unavailable
from vaultdb.kv.commands import put
from vaultdb.maintenance.archive import reader, tail
from vaultdb.maintenance.archive.store import open_store


def test_an_unreadable_node_is_not_skipped_silently(config: Config, tmp_path: Path) -> None:
    leave(config, 3, LOG[:50], applied=50)
    leave(config, 4, LOG, applied=60)
    shutil.rmtree(config.node(4).database_dir)
    store = open_store(str(tmp_path / "archive"))
    with pytest.raises(Unavailable, match=r"revision 50 is archived, but .* Skipped node4"):
        tail.archive_tail(config, store)
    assert reader.timelines(store)[0].spans()[-1].last.revision == 50
    for path in config.node(4).log_dir.iterdir():
        path.write_bytes(b"damaged" * 1_000)
    done = command(config, "backup", "--local", str(tmp_path / "backup"))
    assert (done.exit_code, "Skipped node4" in done.stderr) == (0, True)


def test_the_longer_log_of_another_cluster_is_not_preferred(config: Config, tmp_path: Path) -> None:
    leave(config, 3, LOG[:50], applied=50)
    leave(config, 4, LOG, applied=60, cluster_id="f" * 32)
    with pytest.raises(Unavailable, match="node3 and node4 belong to different clusters"):
        tail.archive_tail(config, open_store(str(tmp_path / "archive")))
    done = command(config, "backup", "--local", str(tmp_path / "backup"))
    assert (done.exit_code, "different clusters" in done.stderr) == (1, True)


@pytest.mark.parametrize(
    ("cluster_id", "index", "warns"), [(CLUSTER_ID, 2, True), (CLUSTER_ID, 3, False), ("other", 2, False)]
)
def test_recover_warns_before_its_prompt_if_the_archive_has_more(
    config: Config, tmp_path: Path, cluster_id: str, index: int, warns: bool
) -> None:
    source = leave(config, 3, LOG[:index], applied=index)
    with ArchivedCluster.writing(tmp_path / "archive", cluster_id=cluster_id) as cluster:
        cluster.write(put([(b"k", b"v")]))
    done = recover(config, source, "--set", f"backup.archive={tmp_path / 'archive'}", typed="no")
    assert "not confirmed" in done.stderr
    assert (f"--timeline {cluster.timeline.name}` instead" in done.stderr) == warns
