"""Reads and writes NODE.rebuild.json, which has the state needed to resume an interrupted rebuild."""

from __future__ import annotations

import json
import os
import re
from dataclasses import asdict, dataclass
from pathlib import Path

from vaultdb import config as configuration
from vaultdb.config import NodeAddress
from vaultdb.errors import ConfigInvalid, IoFailed, Unavailable
from vaultdb.runtime import checkpoint
from vaultdb.supervisor.ownership import make_data_dir


@dataclass(frozen=True)
class RebuildPlan:
    """The node that is being rebuilt, and how far the rebuild has come. The field names are those of the file."""

    me: NodeAddress
    aside: str
    """The name of the directory that the damaged data is moved to."""
    votes: bool
    """True if the node was a voter, and must be promoted again."""
    incarnation: str
    """The id of the damaged log, as shown in /cluster/members."""
    moved: bool = False
    """True once the damaged data is in `aside`. Anything in the data directory is new from then on."""
    spare: bool | None = None
    """Whether the node was a spare, if the membership overrode its configuration."""


class RebuildPlanFile:
    """The file that records the progress of a rebuild, so that an interrupted rebuild can resume. It exists from before
    the first step until after the last.
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> RebuildPlan | None:
        try:
            fields = json.loads(self.path.read_text(encoding="utf-8"))
            me = configuration.node_address(fields["me"], str(self.path))
            if not re.fullmatch(rf"{me.name}\.damaged-\d+", fields["aside"]):
                raise ValueError(f"invalid directory name {fields['aside']!r}")
            return RebuildPlan(
                me, fields["aside"], fields["votes"], fields["incarnation"], fields["moved"], fields.get("spare")
            )
        except FileNotFoundError:
            return None
        except OSError as error:
            raise IoFailed(f"{self.path}: {error.strerror}") from error
        except (ValueError, KeyError, TypeError, RecursionError, ConfigInvalid) as error:
            raise Unavailable(
                f"{self.path} is not a valid rebuild plan; delete the file, and run the rebuild again"
            ) from error

    def write(self, plan: RebuildPlan) -> None:
        make_data_dir(self.path.parent)
        temporary = self.path.with_suffix(".new")
        try:
            with temporary.open("w", encoding="utf-8") as file:
                json.dump(asdict(plan), file, indent=2)
                file.flush()
                os.fsync(file.fileno())
            temporary.rename(self.path)
            checkpoint.sync_directory(self.path.parent)
        except OSError as error:
            raise IoFailed(f"{self.path}: {error.strerror}") from error
