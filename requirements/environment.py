"""Creates and updates the project's virtual environment, `.venv`, for the Makefile and for launcher.py.

    python requirements/environment.py run     installs run.lock, and records that in .venv/run.stamp
    python requirements/environment.py dev     installs dev.lock (.venv/dev.stamp)
    python requirements/environment.py fuzz    installs fuzz.lock (.venv/fuzz.stamp)

The launcher installs the hash-pinned packages if they are missing, and updates them when run.lock changes. If the
machine is offline, it falls back on the installed packages. It recreates a broken `.venv`, but never modifies one that
is a symbolic link or belongs to another user.

As in make, a stamp is out of date if it is older than its dependencies. This file uses only the standard library, and
must run in Python 3.6, so that an unsupported interpreter can create the environment with a supported one.
"""

import contextlib
import fcntl
import importlib.util
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

PYTHON_VERSIONS = ("3.11", "3.12", "3.13", "3.14")
"""The supported versions, as in pyproject.toml. rocksdict has no wheels for later ones."""
PROJECT = Path(__file__).resolve().parents[1]
DIRECTORY = PROJECT / ".venv"
PYTHON = DIRECTORY / "bin" / "python"
UNFINISHED = Path(f"{DIRECTORY.resolve()}.unfinished")
"""A marker file that exists while the environment is being changed. If it is left behind, the environment is in an
unknown state and is recreated. However, if the file still matches `_fingerprint()`, pip was interrupted while
downloading and has changed nothing.
"""
STAMPS = {
    "run": (DIRECTORY / "run.stamp", PROJECT / "requirements/run.lock"),
    "dev": (DIRECTORY / "dev.stamp", PROJECT / "requirements/dev.lock", DIRECTORY / "run.stamp"),
    "fuzz": (DIRECTORY / "fuzz.stamp", PROJECT / "requirements/fuzz.lock", DIRECTORY / "dev.stamp"),
}
"""The stamp of each part, followed by its dependencies, of which the lock file comes first."""

COMMAND = DIRECTORY / "bin" / "vaultdb"
"""A wrapper for launcher.py, under the name that the documentation and all messages use."""
_COMMAND = f"""#!/bin/sh
'''exec' "{PYTHON}" "$0" "$@"
' '''
import sys

sys.path[0] = {str(PROJECT)!r}
__file__ = {str(PROJECT / "launcher.py")!r}
with open(__file__, encoding="utf-8") as launcher:
    exec(compile(launcher.read(), __file__, "exec"))
"""
_MODULES = "vaultdb-checkout.pth"
"""A path file that lets programs in any directory import vaultdb. It contains the relative path to the project."""
_SITE_FILES = {
    _MODULES: "../../../..\n",
    # The plugin has its own module, because pytest fails if it is told to load one module under two names.
    "vaultdb_checkout.py": "from vaultdb.testing.plugin import *\n",
    "vaultdb_checkout-0.dist-info/METADATA": "Metadata-Version: 2.1\nName: vaultdb-checkout\nVersion: 0\n",
    "vaultdb_checkout-0.dist-info/entry_points.txt": "[pytest11]\nvaultdb_checkout = vaultdb_checkout\n",
}
"""The files in site-packages that make the project importable, and let pytest find its fixtures."""

_IS_SUPPORTED = f"'%d.%d' % sys.version_info[:2] in {PYTHON_VERSIONS}"
_IS_USABLE = f"import pip, sys; assert sys.prefix != sys.base_prefix and {_IS_SUPPORTED}"
_PRINT_IF_SUITABLE = f"import ensurepip, sys, venv; assert {_IS_SUPPORTED}; print(sys.executable)"
_PRINT_MISSING = f"import runpy; runpy.run_path({os.path.abspath(__file__)!r})['print_missing']()"
_NO_NETWORK = "connection broken by"
_REASON = re.compile(r"\[Errno -?\d+\] ([\w ]+)|(timed out)")
_KEPT = "VAULTDB_KEPT_BY"
"""The environment variable that holds the pid of a process that continues without having updated the packages."""


def enter() -> None:
    """Ensure that the program runs in a Python that has the required packages.

    If this one does not, create or update the project's environment, and re-execute the program there with the same
    arguments.
    """
    if os.environ.pop(_KEPT, None) == str(os.getpid()):
        return
    inside = _is_inside()
    needs_update = _is_ours() and (UNFINISHED.exists() or _is_outdated())
    if inside and not needs_update and _is_current("run") and _is_of_this_python():
        return
    if has_packages() and not (inside and needs_update):
        return
    if inside or needs_update or not _exists():
        is_changed = prepare("run")
        importlib.invalidate_caches()
        if inside and (has_packages() or not is_changed):  # if packages are still missing, the imports fail
            return
        if not is_changed:
            os.environ[_KEPT] = str(os.getpid())
    _exec_in_environment()


def _exec_in_environment() -> NoReturn:
    """Re-execute this program in the environment's Python, keeping its pid, arguments, terminal and signals."""
    _update_entry_points()
    os.execv(str(PYTHON), [str(PYTHON), *sys.argv])


def _is_inside() -> bool:
    """Return whether this is the environment's Python."""
    return Path(sys.executable).parent.resolve() == PYTHON.parent.resolve()


def _is_of_this_python() -> bool:
    """Return whether this Python uses the environment's packages, and they were installed for its version."""
    place = f"lib/python{sys.version_info[0]}.{sys.version_info[1]}/site-packages"
    return Path(sys.prefix).resolve() == DIRECTORY.resolve() and (DIRECTORY / place / _MODULES).exists()


def _exists() -> bool:
    return os.access(str(PYTHON), os.X_OK)


def has_packages() -> bool:
    """Return whether this Python meets the requirements in pyproject.toml."""
    return _is_supported() and not _missing()


def _is_supported() -> bool:
    return f"{sys.version_info[0]}.{sys.version_info[1]}" in PYTHON_VERSIONS


def print_missing() -> None:
    """Print the unmet requirements, for the parent process to read."""
    print(*_missing(), sep="\n")


def _missing() -> "list[str]":
    """Return the requirements in pyproject.toml whose package is missing or has an unsuitable version."""
    import tomllib
    from importlib import metadata

    missing = []
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    for requirement in project["dependencies"]:  # such as "hiredis>=3.3,<4"
        name, *bounds = re.split("(?=[<>])", requirement)
        try:
            version = _numbers(metadata.version(name))
        except metadata.PackageNotFoundError:
            missing.append(requirement)
            continue
        if any((version < _numbers(bound)) != bound.startswith("<") for bound in bounds):
            missing.append(requirement)
    return missing


def _numbers(version: str) -> "tuple[int, ...]":
    return tuple(int(number) for number in re.findall(r"\d+", version))


def _is_ours() -> bool:
    """Return whether the launcher may modify the environment. It may not if the environment belongs to another user or
    is a link to that of another checkout.
    """
    return os.access(str(DIRECTORY), os.W_OK) and not DIRECTORY.is_symlink()


def _is_outdated() -> bool:
    """Return whether the lock file has changed since the installation. A manual installation has no stamp, so it is
    never outdated.
    """
    return STAMPS["run"][0].exists() and not _is_current("run")


def _is_current(part: str) -> bool:
    stamp, *sources = STAMPS[part]
    return stamp.exists() and all(stamp.stat().st_mtime_ns >= source.stat().st_mtime_ns for source in sources)


def prepare(part: str) -> bool:
    """Create or update the environment, and print progress messages.

    Return False if it was up to date, or if the network is unavailable and the installed packages are sufficient. On
    failure, exit with a one-line error message.
    """
    try:
        with _lock():
            is_usable = not _is_incomplete() and _is_usable()
            if is_usable and UNFINISHED.exists():
                UNFINISHED.unlink()
            if is_usable and _is_current(part):
                _update_entry_points()
                return False
            if not is_usable:
                _create()
            if not _install(part):
                return False
            _stamp(part)
    except OSError as error:
        _fail(f"{error.filename or DIRECTORY}: {error.strerror}")
    return True


@contextlib.contextmanager
def _lock() -> "Iterator[None]":
    """Lock the environment, so that only one process changes it at a time. Child processes inherit the lock, and keep
    it if they outlive this process.
    """
    lock = os.open(str(UNFINISHED.parent), os.O_RDONLY)
    os.set_inheritable(lock, True)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        _print_progress(f"Waiting for another process to finish updating {DIRECTORY}.")
        fcntl.flock(lock, fcntl.LOCK_EX)
    except OSError:  # a file system without locks
        pass
    try:
        yield
    finally:
        os.close(lock)


def _is_incomplete() -> bool:
    return UNFINISHED.exists() and UNFINISHED.read_text() != _fingerprint()


def _fingerprint() -> str:
    """Return a fingerprint that changes as soon as pip starts to install or remove a package."""
    directories = [DIRECTORY / "bin", *DIRECTORY.glob("lib/python*/site-packages")]
    return "".join(f"{path.stat().st_mtime_ns} {path}\n" for path in directories if path.is_dir())


def _is_usable() -> bool:
    """Return whether the virtual environment works. It may not, for example, after the system's Python was replaced."""
    return _exists() and _run(str(PYTHON), "-I", "-c", _IS_USABLE).returncode == 0


def _create() -> None:
    if DIRECTORY.is_symlink():
        _fail(f"{DIRECTORY} links to a virtual environment that does not work; repair it, or delete the link")
    # This may be the environment's own Python. Resolve the link, so that the environment is not created from itself.
    python = os.path.realpath(_find_python())
    _print_progress(f"Creating the virtual environment {DIRECTORY} with {python}.")
    UNFINISHED.write_text("")
    made = _run(python, "-m", "venv", "--clear", str(DIRECTORY))
    if made.returncode:
        _fail(f"the virtual environment cannot be created: {_error_in(made.stdout + made.stderr)}")
    UNFINISHED.unlink()


def _find_python() -> str:  # noqa: RET503  # `_fail` does not return.
    """Return this Python if it is supported, or else the newest supported one on the PATH. Exit if there is none."""
    if _is_supported():
        if not all(importlib.util.find_spec(module) for module in ("venv", "ensurepip")):
            _fail(f"{sys.executable} cannot create virtual environments; on Debian and Ubuntu, install python3-venv")
        return sys.executable
    for version in (*reversed(PYTHON_VERSIONS), "3"):
        for directory in os.get_exec_path():  # The first match may not work, like a shim of pyenv.
            with contextlib.suppress(OSError):
                probe = _run(os.path.join(directory, f"python{version}"), "-I", "-c", _PRINT_IF_SUITABLE)
                if probe.returncode == 0:
                    return probe.stdout.strip()
    _fail(
        f"VaultDB needs Python {PYTHON_VERSIONS[0]} to {PYTHON_VERSIONS[-1]}, but {sys.executable} is"
        f" {sys.version.split()[0]}; install a supported version with its venv module, and add it to the PATH"
    )


def _install(part: str) -> bool:
    """Install the packages of `part`. Return False if the package index is unreachable but the installed packages are
    sufficient.
    """
    packages = STAMPS[part][1]
    missing = _run(str(PYTHON), "-I", "-c", _PRINT_MISSING).stdout.split()
    is_optional = part == "run" and not missing
    _print_progress(f"Installing the packages in requirements/{packages.name}; this may take a minute.")
    UNFINISHED.write_text(_fingerprint())
    options = ["--quiet", "--disable-pip-version-check", "--no-input", "--require-hashes"]
    if is_optional:
        options += ["--retries", "1", "--timeout", "5"]
    if part != "run":  # Most modules of the development tools are never imported, so they are compiled on first use.
        options.append("--no-compile")
    done = _run(str(PYTHON), "-m", "pip", "install", *options, "-r", str(packages))
    if done.returncode and _NO_NETWORK in done.stderr:  # pip fetches everything before it installs anything
        UNFINISHED.unlink()
        reason = _REASON.search(done.stderr)
        cause = f"the package index cannot be reached{f' ({reason.group(1) or reason.group(2)})' if reason else ''}"
        if is_optional:
            _print_progress(f"Continuing with the installed packages, which are compatible: {cause}.")
            return False
        lacks = f": {', '.join(missing)}" if missing else ""
        _fail(f"{cause}, and packages are missing{lacks}")
    if done.returncode:
        _fail(f"the packages cannot be installed: {_error_in(done.stderr)}")
    _install_entry_points()
    UNFINISHED.unlink()
    return True


def _update_entry_points() -> None:
    """Add the entry points to an environment that an earlier release has created, if that is possible."""
    if _is_ours():
        with contextlib.suppress(OSError):  # the program also runs without these files
            _install_entry_points()


def _install_entry_points() -> None:
    """Install the `vaultdb` command, the path file and the pytest plugin in the environment."""
    files = {COMMAND: _COMMAND}
    for site in DIRECTORY.glob("lib/python*/site-packages"):
        files.update({site / name: text for name, text in _SITE_FILES.items()})
    for path, text in files.items():
        if path.is_file() and path.read_text(encoding="utf-8") == text:
            continue
        path.parent.mkdir(exist_ok=True)
        temporary = path.with_name(f".{path.name}.{os.getpid()}")
        temporary.write_text(text, encoding="utf-8")
        temporary.chmod(0o755 if path == COMMAND else 0o644)
        temporary.replace(path)


def _stamp(part: str) -> None:
    """Update the stamp of `part`, so that it is current even if a dependency has a modification time in the future."""
    stamp, *sources = STAMPS[part]
    stamp.touch()
    newest_ns = max(path.stat().st_mtime_ns for path in (stamp, *sources))
    os.utime(str(stamp), ns=(newest_ns, newest_ns))


def _run(*command: str) -> "subprocess.CompletedProcess[str]":
    pipe = subprocess.PIPE  # Python 3.6 has neither `capture_output` nor `text`.
    return subprocess.run(
        command, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, errors="replace", close_fds=False
    )


def _error_in(output: str) -> str:
    """Return the message of the first line of `output` that starts with "Error:", or else the last line."""
    lines = [line.strip() for line in output.splitlines() if line.strip()] or ["no reason was given"]
    error = next((line for line in lines if line.lower().startswith("error:")), lines[-1])
    return re.sub("(?i)^error: *", "", error).rstrip(".")


def _print_progress(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def _fail(message: str) -> NoReturn:
    sys.exit(f"Error: {message}.")


if __name__ == "__main__":
    if signal.getsignal(signal.SIGINT) != signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # exit on Ctrl-C without a traceback
    prepare(sys.argv[1])
