"""Clean Debian machines that run systemd in namespaces. Installing packages on them does not affect the host.

    with Machine(directory, "vault0", network, 0) as machine:
        machine.run("systemctl", "start", "some.service")

boot.sh creates them. They require root, cgroup2 and overlayfs, as well as everything that bench/harness/network.py
requires.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Self

import psutil

from bench.harness import network
from bench.harness.network import Network
from tests.processes import wait_until

_BOOT = Path(__file__).with_name("boot.sh")
_SYSTEMD = Path("/lib/systemd/systemd")
_IN_ITS_CGROUP = 'echo $$ >"$0/cgroup.procs" && exec "$@"'
_NAMESPACES = ("--mount", "--pid", "--cgroup", "--uts", "--ipc", "--fork", "--kill-child")
BOOT_S = 120.0
COMMAND_S = 600.0


def skip_reason() -> str | None:
    """Return the reason why this host cannot run such machines, or None if it can."""
    missing = [name for name in ("dpkg", "dpkg-deb", "apt-get", "nsenter") if shutil.which(name) is None]
    if os.geteuid() != 0:
        return "only root can make machines"
    if missing or not _SYSTEMD.exists():
        return f"{', '.join(missing or [str(_SYSTEMD)])} not found"
    if "\toverlay\n" not in Path("/proc/filesystems").read_text(encoding="ascii"):
        return "no overlayfs here"
    above = _cgroup()
    if above is None:
        return "no cgroup2 here"
    try:
        own = above / f"probe-{os.getpid()}"
        own.mkdir()
        own.rmdir()
    except OSError as error:
        return f"no cgroup can be made: {error}"
    return network.missing_requirement()


def _cgroup() -> Path | None:
    """Return the directory of this process's cgroup in the unified hierarchy, or None if there is none."""
    mounted = re.search(r"^\S+ \S+ \S+ / (\S+) .* - cgroup2 ", Path("/proc/self/mountinfo").read_text(), re.MULTILINE)
    mine = re.search(r"^0::/(.*)$", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
    return Path(mounted[1], mine[1]) if mounted and mine else None


class Machine:
    """A machine that runs until `close` is called, or until the thread that created it exits."""

    def __init__(self, directory: Path, name: str, net: Network, host: int) -> None:
        """Boot the machine as host number `host` of the network `net`. `directory` must not exist yet, and must not be
        under /usr, /etc or /var.
        """
        self.directory = directory
        self.name = name
        directory.mkdir()
        above = _cgroup()
        assert above is not None
        self._cgroup = above / f"machine-{os.getpid()}-{name}"
        self._cgroup.mkdir()
        tied = ["setpriv", "--pdeathsig", "KILL", "sh", "-c", _IN_ITS_CGROUP, str(self._cgroup)]
        with (directory / "console").open("wb") as console, net.inside(host):
            self._process = subprocess.Popen(
                [*tied, "unshare", *_NAMESPACES, "sh", str(_BOOT), str(directory), name],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=subprocess.STDOUT,
            )
        try:
            wait_until(self._is_up, f"{name} boots", BOOT_S)
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _is_up(self) -> bool:
        if self._process.poll() is not None:
            raise OSError((self.directory / "console").read_text(errors="replace"))
        if not (self._cgroup / "init.scope").exists():
            return False
        return self.command("systemctl", "is-active", "basic.target").returncode == 0

    @property
    def init(self) -> int:
        """The pid of the machine's systemd, as seen from the host."""
        (child,) = psutil.Process(self._process.pid).children()
        return child.pid

    @property
    def shell(self) -> list[str]:
        """The prefix that runs a command on the machine as root, in root's home directory."""
        path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        entered = ["nsenter", "--target", str(self.init), "--all", "--wdns=/root"]
        return [*entered, "env", "-i", "HOME=/root", "COLUMNS=200", path]

    def command(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command on the machine, and wait for it to finish."""
        return subprocess.run([*self.shell, *command], capture_output=True, text=True, timeout=COMMAND_S)

    def run(self, *command: str) -> str:
        """Run a command on the machine, assert that it succeeds, and return its output."""
        done = self.command(*command)
        assert done.returncode == 0, f"{self.name}: {' '.join(command)}: {done.stdout}{done.stderr}"
        return done.stdout

    def path(self, path: str) -> Path:
        """Return the path at which the host can access the machine's file `path`."""
        return Path(f"/proc/{self.init}/root", path.lstrip("/"))

    def files(self) -> set[str]:
        """Return the paths that exist only on the machine, in its overlay layers and in the file systems that started
        empty. Files that are installed on the host in the meantime are visible through the overlay, but are not
        included.
        """
        changes_dir = self.directory / "changes"
        layers = {f"/{path.relative_to(changes_dir)}" for path in changes_dir.rglob("*")}
        rest = self.run("find", "/", "/run", "-xdev").splitlines()
        return {path for path in layers if not os.path.lexists(path)} | set(rest)

    def close(self) -> None:
        with contextlib.suppress(OSError):
            (self._cgroup / "cgroup.kill").write_text("1")
        self._process.kill()
        self._process.wait()
        wait_until(self._is_swept, f"the processes of {self.name} are gone")
        shutil.rmtree(self.directory)

    def _is_swept(self) -> bool:
        for path in sorted(self._cgroup.rglob("*/"), reverse=True):
            with contextlib.suppress(OSError):
                path.rmdir()
        with contextlib.suppress(OSError):
            self._cgroup.rmdir()
        return not self._cgroup.exists()
