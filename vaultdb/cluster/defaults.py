"""The configuration files shipped with the package. Commands use them when no other configuration is given or found."""

from __future__ import annotations

import os
from pathlib import Path

from vaultdb import config
from vaultdb.config import Config
from vaultdb.errors import ConfigInvalid

_INSTALLED = Path(__file__).parents[1] / "configurations"
DIRECTORY = _INSTALLED if _INSTALLED.is_dir() else Path(__file__).parents[2] / "config"
"""The directory with the shipped files: config/ in a source checkout, or its copy inside an installed package."""
LOCAL = DIRECTORY / "local.toml"
PRODUCTION = DIRECTORY / "production.toml"


def load(overrides: tuple[str, ...] = (), nodes_max: int | None = None, data_dir: str | None = None) -> Config:
    """Load the LOCAL configuration. Raises ConfigInvalid.

    The data goes into the user's data directory, unless `data_dir`, the environment or `overrides` name another.
    """
    environment = {f"{config.ENVIRONMENT_PREFIX}DATA_DIR": "", **os.environ}

    def with_data_in(place: str | None) -> Config:
        return config.load(LOCAL, environment=environment, overrides=overrides, nodes_max=nodes_max, data_dir=place)

    loaded = with_data_in(data_dir)
    return loaded if loaded.data_dir else with_data_in(str(_user_data_dir()))


def _user_data_dir() -> Path:
    """Return VaultDB's directory according to the XDG Base Directory Specification.

    Raises ConfigInvalid if this user has no home directory.
    """
    base = os.environ.get("XDG_DATA_HOME", "")
    if not os.path.isabs(base):  # unset, or to be ignored as the specification says
        home = os.path.expanduser("~")
        if not os.path.isabs(home) or not os.path.isdir(home):
            fault = (
                "cannot choose a data directory, because this user has no home directory; use --data DIR or set"
                " VAULTDB_DATA_DIR"
            )
            raise ConfigInvalid("data_dir", [fault])
        base = os.path.join(home, ".local", "share")
    return Path(base, "vaultdb")
