"""What a rebuild has to know when it goes on after an interruption, in NODE.rebuild.json."""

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
    """The node under repair."""

    me: NodeAddress
    aside: str
    """Name of the directory that the damaged data gets."""
    votes: bool
    """It is to be a voter again."""
    incarnation: str
    """Of the disk that is given up, as the cluster knows it."""
    moved: bool = False
    """The damaged data is in `aside`: what the data directory holds now is the new."""


class RebuildPlanFile:
    """Exists from before the first step to after the last."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> RebuildPlan | None:
        try:
            fields = json.loads(self.path.read_text(encoding="utf-8"))
            me = configuration.node_address(fields["me"], str(self.path))
            if not re.fullmatch(rf"{me.name}\.damaged-\d+", fields["aside"]):
                raise ValueError(f"{fields['aside']!r} is no name that it gives")
            return RebuildPlan(me, fields["aside"], fields["votes"], fields["incarnation"], fields["moved"])
        except FileNotFoundError:
            return None
        except OSError as error:
            raise IoFailed(f"{self.path}: {error.strerror}") from error
        except (ValueError, KeyError, TypeError, RecursionError, ConfigInvalid) as error:
            raise Unavailable(f"{self.path} is no plan of a rebuild: {error}; delete it to begin anew") from error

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
