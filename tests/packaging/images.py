"""Builds and runs a container image from its Dockerfile, without Docker or a registry.

The base image is built from Debian packages, and each container is a chroot in its own namespaces. This requires root
and debootstrap. Only the instructions that the project's Dockerfile uses are supported.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
from fnmatch import fnmatch
from pathlib import Path

_BASE = re.compile(r"debian:(\w+)-slim")
_HOST_FILES = (
    "etc/resolv.conf",
    "etc/apt/apt.conf.d",
    "etc/ssl/certs",
    "etc/pip.conf",
    "usr/local/share/ca-certificates",
)
"""The host files that a build step needs in order to reach the package repositories."""
_HOST_VARIABLES = ("PIP_", "DPKG_DEB_", "SSL_", "REQUESTS_", "http", "https", "HTTP", "HTTPS")
_ENTER = """
mount --bind "$0" "$0"
cd "$0"
for place in proc dev sys; do mkdir -p "$place"; done
mount -t proc proc proc
mount --rbind /dev dev
"""
_REACH = f"""
for path in {" ".join(_HOST_FILES)}; do
    [ -e "/$path" ] || continue
    if [ -d "/$path" ]; then mkdir -p "$path"; else install -D /dev/null "$path"; fi
    mount --bind "/$path" "$path"
done
"""
_RUN = """
mount --bind "$1" ".$2"
mount -t tmpfs tmpfs tmp
mount -o remount,bind,ro "$0"
user=$3
shift 3
exec chroot . setpriv --reuid "${user%:*}" --regid "${user#*:}" --clear-groups --no-new-privs \\
    --bounding-set=-all --inh-caps=-all "$@"
"""
NAMESPACES = ("unshare", "--mount", "--pid", "--fork", "--kill-child")


def skip_reason() -> str | None:
    """Return the reason why this machine cannot build images, or None if it can."""
    if os.geteuid() != 0:
        return "only root can make images"
    missing = [name for name in ("debootstrap", "unshare", "setpriv") if shutil.which(name) is None]
    return f"{', '.join(missing)} not found (apt install debootstrap)" if missing else None


class Image:
    def __init__(self, dockerfile: Path, context: Path, directory: Path) -> None:
        """Build the image. If a step fails, raise AssertionError with the end of its output."""
        self._context = context
        self._directory = directory
        self._stages: dict[str, Path] = {}
        self._ignored = Path(f"{dockerfile}.dockerignore").read_text(encoding="utf-8").split()
        self.root = directory
        self.variables: dict[str, str] = {}
        self.user = "0:0"
        self.entrypoint: list[str] = []
        text = dockerfile.read_text(encoding="utf-8").replace("\\\n", " ")
        for line in text.splitlines():
            if line and not line.startswith("#"):
                name, _, rest = line.partition(" ")
                getattr(self, f"_{name.lower()}")(rest)

    def command(self, data: Path, *arguments: str) -> list[str]:
        """Return a command that runs the image on a read-only file system, with `data` mounted as its volume."""
        shell = ["sh", "-euc", _ENTER + _RUN, str(self.root), str(data), self.volume, self.user]
        variables = [f"{name}={value}" for name, value in self.variables.items()]
        return [*NAMESPACES, *shell, "env", "-i", *variables, *self.entrypoint, *arguments]

    def _from(self, rest: str) -> None:
        base, _, name = rest.partition(" AS ")
        found = _BASE.fullmatch(base)
        assert found is not None, base
        release = self._directory / found[1]
        if not release.exists():
            _call(
                *NAMESPACES, "debootstrap", "--variant=minbase", found[1], str(release), "http://deb.debian.org/debian"
            )
            (release / "etc/dpkg/dpkg.cfg.d/unsafe-io").write_text("force-unsafe-io\n")  # as in Debian's own images
        self.root = self._directory / (name or "image")
        self._stages[name] = self.root
        self.variables = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
        _call("cp", "--archive", str(release), str(self.root))

    def _run(self, rest: str) -> None:
        own = {name: value for name, value in os.environ.items() if name.startswith(_HOST_VARIABLES)}
        with_host = [f"{name}={value}" for name, value in (own | self.variables).items()]
        enter = f'{_ENTER}{_REACH}exec chroot . env -i {shlex.join(with_host)} sh -c "$1"'
        _call(*NAMESPACES, "sh", "-euc", enter, str(self.root), rest)

    def _copy(self, rest: str) -> None:
        source, target = rest.split()[-2:]
        to = self.root / target.lstrip("/")
        if rest.startswith("--from="):
            stage = self._stages[rest.split()[0].removeprefix("--from=")]
            _call("cp", "--archive", str(stage / source.lstrip("/")), str(to))
        else:
            shutil.copytree(self._context / source, to, ignore=self._ignored_names, symlinks=True)

    def _ignored_names(self, folder: str, names: list[str]) -> list[str]:
        """As in Docker, a pattern without `**/` matches only at the top of the context."""
        patterns = [one for one in self._ignored if one.startswith("**/") or Path(folder) == self._context]
        return [name for name in names if any(fnmatch(name, one.removeprefix("**/")) for one in patterns)]

    def _env(self, rest: str) -> None:
        name, _, value = rest.partition("=")
        self.variables[name] = value

    def _user(self, rest: str) -> None:
        self.user = rest

    def _volume(self, rest: str) -> None:
        self.volume = rest

    def _entrypoint(self, rest: str) -> None:
        self.entrypoint = [word.strip(' "') for word in rest.strip("[]").split(",")]

    def _expose(self, _rest: str) -> None: ...

    def _cmd(self, _rest: str) -> None: ...


def _call(*command: str) -> None:
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert done.returncode == 0, f"{shlex.join(command[-2:])}: {done.stdout[-4000:]}"
