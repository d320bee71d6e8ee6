"""The configuration that a restarted node gets."""

from __future__ import annotations

from pathlib import Path

from vaultdb.cluster import defaults
from vaultdb.cluster.launcher import config_reload


def test_a_restart_may_use_another_token_file_than_the_launcher(tmp_path: Path) -> None:
    running = defaults.load(data_dir=str(tmp_path))
    settings = config_reload.settings_of_command(None, [f"security.token_file={tmp_path}/token"])
    node = config_reload.ConfigSource(defaults.LOCAL).reload(running, "node1", settings)
    assert config_reload.deferred_changes(running, node.config) == ["security.token_file for the monitor"]
