"""Restores an archive into a scratch directory, and computes the state hash of the result.

This runs in a process of its own. RocksDB holds the GIL for long periods, which would delay the archiver's uploads, and
the memory of a replay returns to the system when the process exits.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import vaultdb
from vaultdb.config import Config, StorageSettings
from vaultdb.errors import CorruptData, IoFailed, Unavailable, VaultError
from vaultdb.maintenance.archive import replay
from vaultdb.maintenance.archive.reader import Timeline
from vaultdb.maintenance.archive.store import open_store
from vaultdb.runtime.supervisor_link import die_with_parent
from vaultdb.storage.integrity.digest import StateDigest
from vaultdb.storage.snapshots.replay import Until

_POLL_S = 0.2
_ERRORS: dict[str, type[VaultError]] = {CorruptData.code: CorruptData, Unavailable.code: Unavailable}


def restored_hash(config: Config, timeline: Timeline, index: int, scratch: Path, cancelled: threading.Event) -> str:
    """Return the state hash at `index`. Raises CorruptData if the archive is damaged, Unavailable or IoFailed."""
    task = [timeline.store.location, timeline.name, index, dataclasses.asdict(config.storage), str(scratch)]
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
        raise IoFailed(f"the process that restores the archive ended with status {process.returncode}")
    result = json.loads(output.splitlines()[-1])
    if "digest" not in result:
        raise _ERRORS.get(result["code"], IoFailed)(result["message"]).naming(**result["about"])
    return str(result["digest"])


def state_hash(timeline: Timeline, index: int, settings: StorageSettings, scratch: Path) -> str:
    """Restore the archived history `timeline` up to the log index `index` in the directory `scratch`, and return the
    hash of the resulting state. The work is done in the calling process.
    """
    with replay.replayed(timeline, Until(index=index), settings, scratch, _no_display) as (restored, _):
        digest = StateDigest(restored.engine)
        with contextlib.closing(digest):
            while not digest.advance():
                pass
        return digest.hexdigest()


def _no_display(*_: object) -> contextlib.nullcontext[Any]:
    return contextlib.nullcontext(lambda _: None)


def _main(location: str, name: str, index: int, settings: dict[str, int], scratch: str) -> dict[str, Any]:
    die_with_parent()
    try:
        timeline = Timeline(open_store(location), name)
        return {"digest": state_hash(timeline, index, StorageSettings(**settings), Path(scratch))}
    except VaultError as error:
        return {"code": error.code, "message": str(error), "about": dict(error.about)}


if __name__ == "__main__":
    print(json.dumps(_main(*json.loads(sys.argv[1]))))
