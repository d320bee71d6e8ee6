"""Restores an archive into a scratch directory, and compares the result with the cluster's data.

This runs in a process of its own. RocksDB holds the GIL for long periods, which would delay the archiver's uploads, and
the memory of a replay returns to the system when the process exits.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from typing import Any, NamedTuple

import msgpack

import vaultdb
from vaultdb.config import Config, StorageSettings
from vaultdb.errors import CorruptData, IoFailed, Unavailable, VaultError
from vaultdb.maintenance.archive import replay
from vaultdb.maintenance.archive.reader import Timeline
from vaultdb.maintenance.archive.store import open_store
from vaultdb.runtime.supervisor_link import die_with_parent
from vaultdb.storage.integrity import retained
from vaultdb.storage.integrity.digest import StateDigest
from vaultdb.storage.snapshots.inspection import open_read_only
from vaultdb.storage.snapshots.replay import Until
from vaultdb.supervisor.policy import describe

_POLL_S = 0.2
_ERRORS: dict[str, type[VaultError]] = {CorruptData.code: CorruptData, Unavailable.code: Unavailable}


class RestoredState(NamedTuple):
    digest: str
    """The state hash."""
    has_rules: bool
    """Whether there are retention rules, whose changes the state hash does not cover."""


def restored_state(
    config: Config, timeline: Timeline, index: int, scratch: Path, cancelled: threading.Event
) -> RestoredState:
    """Describe the state at `index`. Raises CorruptData if the archive is damaged, Unavailable or IoFailed."""
    return RestoredState(*_run(config, timeline, index, scratch, cancelled))


def compare_history(
    config: Config, timeline: Timeline, backup: Path, scratch: Path, cancelled: threading.Event
) -> None:
    """Raise CorruptData unless a restore has every retained change of the backup in the directory `backup`. That backup
    is deleted, to make room for the restore. Raises Unavailable or IoFailed too.
    """
    _run(config, timeline, str(backup), scratch, cancelled)


def _run(config: Config, timeline: Timeline, target: int | str, scratch: Path, cancelled: threading.Event) -> Any:
    task = [timeline.store.location, timeline.name, target, dataclasses.asdict(config.storage), str(scratch)]
    paths = [str(Path(vaultdb.__file__).parents[1]), *filter(None, [os.environ.get("PYTHONPATH")])]
    with subprocess.Popen(
        [sys.executable, "-P", "-m", __name__, json.dumps(task)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(paths)},
        start_new_session=True,
    ) as process:
        output = None
        while output is None:
            if cancelled.is_set():
                process.kill()
            with contextlib.suppress(subprocess.TimeoutExpired):
                output, _ = process.communicate(timeout=_POLL_S)
    if process.returncode:
        raise IoFailed(f"the test restore of the archive {describe(process.returncode)}")
    result = json.loads(output.splitlines()[-1])
    if "code" in result:
        raise _ERRORS.get(result["code"], IoFailed)(result["message"]).naming(**result["about"])
    return result["value"]


def restored_state_here(timeline: Timeline, index: int, settings: StorageSettings, scratch: Path) -> RestoredState:
    """Do the work of `restored_state` in the calling process."""
    with replay.replayed(timeline, Until(index=index), settings, scratch, _no_display) as (restored, _):
        digest = StateDigest(restored.engine)
        with contextlib.closing(digest):
            while not digest.advance():
                pass
        return RestoredState(digest.hexdigest(), bool(restored.engine.retention.rules))


def compare_history_here(timeline: Timeline, backup: Path, settings: StorageSettings, scratch: Path) -> None:
    """Do the work of `compare_history` in the calling process."""
    try:
        with tempfile.TemporaryFile(dir=scratch) as listing:
            with open_read_only(backup) as engine:
                until = Until(index=engine.position().applied_index)
                listing.writelines(map(msgpack.packb, retained.listing(engine)))
            shutil.rmtree(backup)
            listing.seek(0)
            with replay.replayed(timeline, until, settings, scratch, _no_display) as (restored, base):
                retained.check_contains(restored.engine, base.revision, msgpack.Unpacker(listing))
    except OSError as error:
        raise IoFailed(f"{error.filename or scratch}: {error.strerror}") from error


def _no_display(*_: object) -> contextlib.nullcontext[Any]:
    return contextlib.nullcontext(lambda _: None)


def _main(location: str, name: str, target: int | str, settings: dict[str, int], scratch: str) -> dict[str, Any]:
    """Check the state at a log index, or the history in the directory of a backup, depending on `target`."""
    die_with_parent()
    try:
        timeline = Timeline(open_store(location), name)
        if isinstance(target, int):
            return {"value": restored_state_here(timeline, target, StorageSettings(**settings), Path(scratch))}
        compare_history_here(timeline, Path(target), StorageSettings(**settings), Path(scratch))
        return {"value": None}
    except VaultError as error:
        return {"code": error.code, "message": str(error), "about": dict(error.about)}


if __name__ == "__main__":
    print(json.dumps(_main(*json.loads(sys.argv[1]))))
