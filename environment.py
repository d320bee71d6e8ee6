"""The project's virtual environment, `.venv`: made and brought up to date here, for the Makefile and for launcher.py.

    python environment.py run     the packages of requirements.lock; .venv/run.stamp tells that they are there
    python environment.py dev     those of requirements-dev.lock, for tests and checks; .venv/dev.stamp
    python environment.py fuzz    that of requirements-fuzz.lock, for tests/fuzzing; .venv/fuzz.stamp

The launcher installs the hash-pinned packages if they are missing, and updates them when requirements.lock changes. If
the machine is offline, it falls back on the installed packages. It recreates a broken `.venv`, but never modifies one
that is a symbolic link or belongs to another user.

A stamp that is older than what it depends on is out of date, as make sees it. This file needs no package, and
Python 3.6 can read it and say that it is too old.
"""

import contextlib
import fcntl
import importlib.util
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

PYTHON_MIN = (3, 11)
PROJECT = Path(__file__).resolve().parent
DIRECTORY = PROJECT / ".venv"
PYTHON = DIRECTORY / "bin" / "python"
UNFINISHED = Path(f"{DIRECTORY.resolve()}.unfinished")
"""There while the environment is being changed. One that was left so is made anew: nobody knows what is in it. But
if it still looks as this file says, pip was only fetching packages, and had changed none.
"""
STAMPS = {
    "run": (DIRECTORY / "run.stamp", PROJECT / "requirements.lock"),
    "dev": (DIRECTORY / "dev.stamp", PROJECT / "requirements-dev.lock", DIRECTORY / "run.stamp"),
    "fuzz": (DIRECTORY / "fuzz.stamp", PROJECT / "requirements-fuzz.lock", DIRECTORY / "dev.stamp"),
}
"""Each with what it depends on, the list of packages first."""

COMMAND = DIRECTORY / "bin" / "vaultdb"
"""launcher.py under the name that the documentation and all messages have for it."""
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
"""With it programs in any directory can import vaultdb. It names the project as seen from itself."""

_IS_USABLE = f"import pip, sys; sys.exit(sys.prefix == sys.base_prefix or sys.version_info < {PYTHON_MIN})"
_WHAT_IS_MISSING = f"import sys; sys.path.insert(0, {str(PROJECT)!r}); import environment; environment.tell_missing()"
_NO_NETWORK = "connection broken by"
_REASON = re.compile(r"\[Errno -?\d+\] ([\w ]+)|(timed out)")
_KEPT = "VAULTDB_KEPT_BY"
"""Of the process environment: the pid of a process that could not bring the packages up to date, and goes on."""


def enter() -> None:
    """Return in a Python that has the packages. Any other is replaced, with the same arguments, by that of the
    project's environment, which is made or brought up to date first.
    """
    if os.environ.pop(_KEPT, None) == str(os.getpid()):
        return
    inside = _is_inside()
    is_due = _is_ours() and (UNFINISHED.exists() or _is_outdated())
    if inside and not is_due and _is_current("run") and _is_of_this_python():
        return
    if has_packages() and not (inside and is_due):
        return
    if inside or is_due or not _is_there():
        is_changed = prepare("run")
        importlib.invalidate_caches()
        if inside and (has_packages() or not is_changed):  # or else the imports will tell what is missing
            return
        if not is_changed:
            os.environ[_KEPT] = str(os.getpid())
    _go_on_inside()


def _go_on_inside() -> NoReturn:
    """Run this program again, in the environment's Python: the same process, arguments, terminal and signals."""
    if _is_ours():
        with contextlib.suppress(OSError):  # it can do without
            _introduce()
    os.execv(str(PYTHON), [str(PYTHON), *sys.argv])


def _is_inside() -> bool:
    """Whether this Python is the environment's."""
    return Path(sys.executable).parent.resolve() == PYTHON.parent.resolve()


def _is_of_this_python() -> bool:
    """Whether this Python looks for packages in the environment, and they were installed for its version."""
    place = f"lib/python{sys.version_info[0]}.{sys.version_info[1]}/site-packages"
    return Path(sys.prefix).resolve() == DIRECTORY.resolve() and (DIRECTORY / place / _MODULES).exists()


def _is_there() -> bool:
    return os.access(str(PYTHON), os.X_OK)


def has_packages() -> bool:
    """Whether this Python has what pyproject.toml asks for."""
    return sys.version_info >= PYTHON_MIN and not _missing()


def tell_missing() -> None:
    """To the process that has started this Python."""
    print(*_missing(), sep="\n")


def _missing() -> "list[str]":
    """Packages that pyproject.toml asks for and this Python lacks, or has in another version."""
    import tomllib
    from importlib import metadata

    missing = []
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    for requirement in project["dependencies"]:  # such as "uvicorn>=0.54,<0.55"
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
    """Whether a start may change the environment: not that of another user, or of another checkout, to which a link
    leads.
    """
    return os.access(str(DIRECTORY), os.W_OK) and not DIRECTORY.is_symlink()


def _is_outdated() -> bool:
    """Whether the packages have changed since they were installed. Who installed them by hand left no stamp."""
    return STAMPS["run"][0].exists() and not _is_current("run")


def _is_current(part: str) -> bool:
    stamp, *sources = STAMPS[part]
    return stamp.exists() and all(stamp.stat().st_mtime_ns >= source.stat().st_mtime_ns for source in sources)


def prepare(part: str) -> bool:
    """Make the environment or bring it up to date, and say so; False when nothing was to be done, or when the network
    is not there and the packages that are can run the program.

    Ends the process with one sentence when that is not possible.
    """
    if sys.version_info < PYTHON_MIN:
        if _is_there() and not _is_inside():
            _go_on_inside()
        needed = ".".join(map(str, PYTHON_MIN))
        delete = f"delete {DIRECTORY} and " if _is_inside() else ""
        found = f"{sys.executable} is {sys.version.split()[0]}"
        _fail(f"VaultDB needs Python {needed} or newer, and {found}: {delete}start again with a newer one")
    try:
        with _alone():
            is_usable = not _is_half_changed() and _is_usable()
            if is_usable and UNFINISHED.exists():
                UNFINISHED.unlink()
            if is_usable and _is_current(part):
                return False
            if not is_usable:
                _make()
            if not _install(part):
                return False
            _stamp(part)
    except OSError as error:
        _fail(f"{error.filename or DIRECTORY}: {error.strerror}")
    return True


@contextlib.contextmanager
def _alone() -> "Iterator[None]":
    """One process at a time changes the environment. Its children have the lock too, and keep it if they outlive it."""
    lock = os.open(str(UNFINISHED.parent), os.O_RDONLY)
    os.set_inheritable(lock, True)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        _say(f"Waiting for another process that changes {DIRECTORY}.")
        fcntl.flock(lock, fcntl.LOCK_EX)
    except OSError:  # a file system without locks
        pass
    try:
        yield
    finally:
        os.close(lock)


def _is_half_changed() -> bool:
    return UNFINISHED.exists() and UNFINISHED.read_text() != _looks()


def _looks() -> str:
    """Something else once pip has installed or removed a package, or begun to."""
    directories = [DIRECTORY / "bin", *DIRECTORY.glob("lib/python*/site-packages")]
    return "".join(f"{path.stat().st_mtime_ns} {path}\n" for path in directories if path.is_dir())


def _is_usable() -> bool:
    """Whether it is a whole virtual environment. One is not, for example, after the system's Python was replaced."""
    return _is_there() and _run(str(PYTHON), "-I", "-c", _IS_USABLE).returncode == 0


def _make() -> None:
    if DIRECTORY.is_symlink():
        _fail(f"the virtual environment to which {DIRECTORY} leads does not work; mend it there, or delete the link")
    if not all(importlib.util.find_spec(module) for module in ("venv", "ensurepip")):
        _fail(f"{sys.executable} cannot make virtual environments: apt install python3-venv, on Debian and Ubuntu")
    _say(f"Making the virtual environment {DIRECTORY}.")
    UNFINISHED.write_text("")
    # The environment's own Python may be the one that runs here, and must not be made from itself.
    made = _run(os.path.realpath(sys.executable), "-m", "venv", "--clear", str(DIRECTORY))
    if made.returncode:
        _fail(f"the virtual environment cannot be made: {_fault_in(made.stdout + made.stderr)}")
    UNFINISHED.unlink()


def _install(part: str) -> bool:
    """False: the package index cannot be reached, and the program does without."""
    packages = STAMPS[part][1]
    missing = _run(str(PYTHON), "-I", "-c", _WHAT_IS_MISSING).stdout.split()
    can_do_without = part == "run" and not missing
    _say(f"Installing the packages of {packages.name}; this may take a minute.")
    UNFINISHED.write_text(_looks())
    options = ["--quiet", "--disable-pip-version-check", "--no-input", "--require-hashes"]
    if can_do_without:
        options += ["--retries", "1", "--timeout", "5"]
    done = _run(str(PYTHON), "-m", "pip", "install", *options, "-r", str(packages))
    if done.returncode and _NO_NETWORK in done.stderr:  # pip fetches everything before it installs anything
        UNFINISHED.unlink()
        reason = _REASON.search(done.stderr)
        told = f"the package index cannot be reached{f' ({reason.group(1) or reason.group(2)})' if reason else ''}"
        if can_do_without:
            _say(f"Going on with the packages that are here, which fit as well: {told}.")
            return False
        lacks = f": {', '.join(missing)}" if missing else ""
        _fail(f"{told}, and packages are missing that are installed from there, once{lacks}")
    if done.returncode:
        _fail(f"the packages cannot be installed: {_fault_in(done.stderr)}")
    _introduce()
    UNFINISHED.unlink()
    return True


def _introduce() -> None:
    """Let the environment know this project: its command, and what programs import."""
    files = {
        COMMAND: _COMMAND,
        **{path / _MODULES: "../../../..\n" for path in DIRECTORY.glob("lib/python*/site-packages")},
    }
    for path, text in files.items():
        if path.is_file() and path.read_text(encoding="utf-8") == text:
            continue
        beside = path.with_name(f".{path.name}.{os.getpid()}")
        beside.write_text(text, encoding="utf-8")
        beside.chmod(0o755 if path == COMMAND else 0o644)
        beside.replace(path)


def _stamp(part: str) -> None:
    """Also for sources with a time that is still to come."""
    stamp, *sources = STAMPS[part]
    stamp.touch()
    newest_ns = max(time.time_ns(), *(source.stat().st_mtime_ns for source in sources))
    os.utime(str(stamp), ns=(newest_ns, newest_ns))


def _run(*command: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, close_fds=False)


def _fault_in(output: str) -> str:
    """Its first line that begins with "Error:", or else the last one."""
    lines = [line.strip() for line in output.splitlines() if line.strip()] or ["no reason was given"]
    fault = next((line for line in lines if line.lower().startswith("error:")), lines[-1])
    return re.sub("(?i)^error: *", "", fault).rstrip(".")


def _say(sentence: str) -> None:
    print(sentence, file=sys.stderr, flush=True)


def _fail(sentence: str) -> NoReturn:
    sys.exit(f"Error: {sentence}.")


if __name__ == "__main__":
    if signal.getsignal(signal.SIGINT) != signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C: a traceback would help nobody
    prepare(sys.argv[1])
