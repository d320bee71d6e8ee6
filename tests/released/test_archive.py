"""The archive of a release is restored with its keys, its retained history and its tapes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.patient import PatientCluster
from tests.released import past, state
from tests.released.releases import read, releases_with
from tests.released.test_data import command

pytestmark = [pytest.mark.system, pytest.mark.long]

ARCHIVED = releases_with("archive.json")


@pytest.mark.parametrize("release", ARCHIVED, ids=lambda release: release.name)
def test_an_archive_is_verified_and_restored(release: Path, tmp_path: Path) -> None:
    """The archive's retention rule is newer than its base backup."""
    expected, archive = read(release, "archive.json"), state.unpack(release, "archive", tmp_path)
    assert f"is intact: {len(expected['keys'])} keys" in command("backup", "verify", str(archive))
    cluster = PatientCluster(1)
    assert "tape" in command("restore", str(archive), "--config", str(cluster.config_path))
    with cluster:
        past.wait_for_rules(cluster, [0])
        assert state.everything(cluster, 0) == {key: value.encode().hex() for key, value in expected["keys"].items()}
        for revision, value in expected["risk/limit by revision"].items():
            assert cluster.request(0, "GET", f"/key/risk/limit?revision={revision}").json == {"risk/limit": value}
        appended = cluster.request(0, "POST", "/append?prefix=trades/", b"next")
        assert appended.json["number"] == expected["last number of trades/"] + 1
