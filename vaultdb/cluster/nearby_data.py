"""Finds the nodes' data in and around a data directory, so that no node starts empty while its data is next to it."""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path

from vaultdb.config import NAME_PATTERN, Config
from vaultdb.consensus.log.files import has_been_written, read_header, segment_numbers
from vaultdb.errors import CorruptData, WrongRelease
from vaultdb.runtime import command_line

LAUNCHER_LOCK = "launcher.lock"


def is_launchers(data_path: Path) -> bool:
    """Return whether a launcher, `restore` or `recover` has used this data directory. They leave their lock file."""
    return os.path.exists(data_path / LAUNCHER_LOCK)


def has_data(node_dir: Path) -> bool:
    try:
        has_segments = any(node_dir.glob("log/00000000*.log"))  # Other programs name their logs by date.
        return (has_segments and has_been_written(node_dir / "log")) or (node_dir / "identity.json").exists()
    except WrongRelease:
        return True
    except OSError:
        return False


def find(config: Config, name: str) -> Path | None:
    """Return the data directory that has the data of the node `name`, or None if there is none nearby.

    The search begins in the configured one. It includes the directories one level up and down, and those whose names
    differ only in a node's name, as ~/node1 does from ~/node0.
    """
    here, names = config.data_path, [one.name for one in config.nodes]
    levels = [here, here.parent] if here.name in names or has_data(here) else [here]
    levels += [p.with_name(p.name.replace(old, new)) for p in levels for old in names if old in p.name for new in names]
    places = [level / inner for inner in ("", *names) for level in levels]
    if not any(os.path.exists(here / used) for used in (LAUNCHER_LOCK, *names)):
        with contextlib.suppress(OSError):  # The pattern skips data that was moved aside, such as data.old.
            places += sorted(path for path in here.iterdir() if re.fullmatch(NAME_PATTERN, path.name, re.IGNORECASE))
    found = (place for place in dict.fromkeys(places) if has_data(place / name))
    return next((place for place in found if place == here or not _is_foreign(config, place / name / "log")), None)


def _is_foreign(config: Config, log_dir: Path) -> bool:
    """Return whether a log is known to belong to a cluster with another name, so that no node here could open it."""
    try:
        return any(read_header(log_dir, one)[0].cluster != config.cluster.name for one in segment_numbers(log_dir)[:1])
    except (OSError, CorruptData, WrongRelease):
        return False


def start_line(name: str, data_path: Path | None) -> str:
    """Return an indented command line that runs one node. It has a placeholder if the directory is unknown."""
    line = f"  {command_line.without_data('-id', name, str(data_path or 'DIRECTORY'))}"
    return line if data_path else f"{line}  # where its data is; use a new directory only if {name} has never run"
