"""Records the configuration values that the program loads from files, the environment and --set."""

from __future__ import annotations

import dataclasses
import json
from pathlib import Path
from typing import Any

from tests.released.documents import Document
from vaultdb import config
from vaultdb.config import Config

EVERY_FIELD = "every_field.toml"
"""A configuration file that sets every field to a non-default value."""
HERE = "{here}"
ENVIRONMENT = {
    "VAULTDB_DATA_DIR": "/srv/vaultdb",
    "VAULTDB_RAFT__HEARTBEAT_MS": "60",
    "VAULTDB_RAFT__PRE_VOTE": "false",
    "VAULTDB_CLUSTER__NAME": "paper",
    "VAULTDB_LOGGING__LEVEL": '"debug"',
}
OVERRIDES = ["raft.heartbeat_ms=50", "api.request_timeout_ms=7_000", "monitor.host=localhost", "data_dir=/srv/v"]


def values(path: Path, environment: dict[str, str], overrides: list[str], nodes: int | None) -> Any:
    """Return all values loaded from `path`, including defaults. In paths, the parent of the file's directory is
    replaced with {here}.
    """
    loaded = config.load(path, environment=environment, overrides=overrides, nodes_max=nodes)
    text = json.dumps(dataclasses.asdict(loaded))
    return json.loads(text.replace(str(path.parent.parent), HERE))


def recorded(directory: Path) -> list[Document]:
    """Load each file in `directory`, and also local.toml with each other configuration source, and return the
    results.
    """
    local = {"file": "local.toml"}
    loads: list[Document] = [{"file": path.name} for path in sorted(directory.glob("*.toml"))]
    loads += [local | {"nodes": 3}, local | {"environment": ENVIRONMENT}, local | {"overrides": OVERRIDES}]
    loads.append(local | {"environment": ENVIRONMENT, "overrides": OVERRIDES})
    return [load | {"values": load_values(directory, load)} for load in loads]


def load_values(directory: Path, load: Document) -> Any:
    """Repeat `load`, which is one element of a recording, and return the current values."""
    return values(directory / load["file"], load.get("environment", {}), load.get("overrides", []), load.get("nodes"))


def defaults_in(path: Path) -> list[str]:
    """Return the fields that have their default value after loading `path`."""
    loaded = config.load(path, environment={})
    plain = Config(loaded.nodes)
    return [
        f"{section.name}.{one.name}"
        for section in dataclasses.fields(Config)
        if dataclasses.is_dataclass(settings := getattr(loaded, section.name))
        for one in dataclasses.fields(settings)
        if getattr(settings, one.name) == getattr(getattr(plain, section.name), one.name)
    ]
