"""How a node is run: by a launcher, by systemd, in a container, or in the foreground.

The supervisor detects it and `/status` reports it, so that health checks can suggest commands that fit the
installation.
"""

from __future__ import annotations

import contextlib
import os
import re
import socket
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from vaultdb.runtime import command_line

DOCKER, PODMAN, KUBERNETES = "docker", "podman", "kubernetes"

_UNIT = re.compile(r"^\d+:[^:]*:(.*)/([^/]+\.service)$", re.MULTILINE)
_PARENT = re.compile(r"^PPid:\s*(\d+)$", re.MULTILINE)
_CONTAINER_ID = re.compile(r"containers/([0-9a-f]{12})[0-9a-f]{52}/\S*hostname ")
"""Docker and Podman mount /etc/hostname from a directory that is named after the container."""


class SystemdUnit(NamedTuple):
    name: str
    is_users: bool = False
    """True if the unit belongs to a user's service manager (`systemctl --user`), not to the system's."""

    def systemctl(self, verb: str) -> str:
        return f"systemctl {'--user ' if self.is_users else ''}{verb} {self.name}"

    @property
    def journalctl(self) -> str:
        return f"journalctl {'--user ' if self.is_users else ''}-u {self.name}"


class Container(NamedTuple):
    engine: str
    """The container engine: DOCKER, PODMAN or KUBERNETES, or an empty string for any other engine."""
    name: str = ""
    """The id of the container or the name of the pod, or empty if it is unknown."""
    namespace: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Service:
    """Describes what runs a node. If it has no launcher, systemd unit or container, it runs in the foreground."""

    is_launched: bool = False
    unit: SystemdUnit | None = None
    container: Container | None = None
    program: tuple[str, ...] = ("vaultdb",)
    options: tuple[str, ...] = ()
    """The options with which a command on the node's machine finds the cluster."""
    node_ids: tuple[int, ...] = ()
    """The ids of all nodes in this node's configuration file, or an empty tuple if they are unknown."""

    @classmethod
    def detect(cls, node_ids: tuple[int, ...], *, is_launched: bool) -> Service:
        """Detect what runs the calling process, which must be a node's supervisor."""
        return cls(
            is_launched=is_launched,
            unit=unit_of(os.getpid()),
            container=own_container(),
            program=command_line.absolute_program(),
            options=command_line.options(),
            node_ids=node_ids,
        )

    def record(self) -> dict[str, object]:
        return {
            "launcher": self.is_launched,
            "unit": self.unit and {"name": self.unit.name, "user": self.unit.is_users},
            "container": self.container and self.container._asdict(),
            "program": self.program,
            "options": self.options,
            "node_ids": self.node_ids,
        }


PACKAGED = Service(unit=SystemdUnit("vaultdb.service"), options=("--config", "/etc/vaultdb/production.toml"))
"""The service that the Debian package installs."""


def is_packaged(root: Path = Path("/")) -> bool:
    """Return whether this machine runs systemd and has the Debian package."""
    return all(os.path.exists(root / path) for path in ("run/systemd/system", "lib/systemd/system/vaultdb.service"))


def unit_of(pid: int, proc: Path = Path("/proc")) -> SystemdUnit | None:
    """Return the systemd unit whose main process is `pid`, or None if systemd did not start that process directly."""
    with contextlib.suppress(OSError):
        found = _UNIT.search((proc / str(pid) / "cgroup").read_text())
        parent = _PARENT.search((proc / str(pid) / "status").read_text())
        # ProtectProc=invisible hides the parent from the node itself.
        is_main = os.environ.get("SYSTEMD_EXEC_PID") == str(pid) == str(os.getpid())
        if found and parent and (is_main or (proc / parent[1] / "comm").read_text().strip() == "systemd"):
            return SystemdUnit(found[2], is_users="/user@" in found[1])
    return None


def own_container(root: Path = Path("/")) -> Container | None:
    """Return the container that runs this program as its main command, or None if there is no such container.

    A program that was started from a shell in a container gets None, because restarting the container would not start
    it. The program counts as the main command if the command line of process 1 ends with the program's arguments, which
    also holds if process 1 is an init that started it.
    """
    arguments = "\0".join(["", *sys.argv[1:], ""])
    if not sys.argv[1:] or not _text(root / "proc/1/cmdline").endswith(arguments):
        return None
    if "KUBERNETES_SERVICE_HOST" in os.environ:
        namespace = _text(root / "var/run/secrets/kubernetes.io/serviceaccount/namespace").strip()
        return Container(KUBERNETES, socket.gethostname().partition(".")[0], namespace)
    found = _CONTAINER_ID.search(_text(root / "proc/self/mountinfo"))
    if found is None:
        return Container("")
    return Container(PODMAN if os.path.exists(root / "run/.containerenv") else DOCKER, found[1])


def _text(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
