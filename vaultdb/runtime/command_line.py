"""Reconstructs the command line of this process, for messages that suggest the next command."""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

LOCAL_CONFIG = Path("config/local.toml")
"""The configuration that commands look for in the working directory. launcher.py looks next to itself instead."""
_OPTIONS = ("--config", "--data", "--set")
_SYSTEM_PATH = ("/usr/local/bin", "/usr/bin", "/bin")
_ADVICE = re.compile(r"(?<=`)vaultdb ([^`]+)|(?<=[| ] )vaultdb ([a-z][^`\n]*)")
"""Matches a command in backticks, or one that ends a pipeline or an indented line."""
_NEEDS_CLUSTER = re.compile(
    r"(start|stop|status|logs|restart|rebuild|add|members|cluster|archive|token|config keys"
    r"|restore|import|del|history)\b"
)


def program() -> str:
    """Return the command with which the user started this program, without its arguments."""
    given = sys.argv[0]
    name = Path(given).name
    if name in ("__main__.py", "-c", ""):
        return "python3 -m vaultdb.cli"
    if name.endswith(".py"):
        return f"python3 {shlex.quote(given)}"
    return name if os.path.dirname(given) in os.get_exec_path() else shlex.quote(given)


def absolute_program() -> tuple[str, ...]:
    """Return the words that start this program from any directory, and also under sudo, which has its own PATH."""
    path = Path(os.path.abspath(sys.argv[0]))
    if not sys.argv[0] or path.name in ("__main__.py", "-c"):
        return _printable(sys.executable), "-m", "vaultdb.cli"
    if path.suffix == ".py":
        return "python3", _printable(str(path))
    return (path.name if str(path.parent) in _SYSTEM_PATH else _printable(str(path)),)


def spell(message: str) -> str:
    """Rewrite the `vaultdb` commands that a message suggests, so that they work in the shell that ran this program.

    That shell may have no `vaultdb` on its PATH, and may need options to find the cluster.
    """

    def rewritten(advice: re.Match[str]) -> str:
        command = advice[1] or advice[2]
        if _NEEDS_CLUSTER.match(command):
            given = (one for one in _given_options() if not re.search("://.*@", one[1]))  # A URL may have a password.
            command += "".join(f" {shlex.join(option)}" for option in given if option[0] not in command)
        return _printable(f"{program()} {command}")

    return _ADVICE.sub(rewritten, message) if Path(sys.argv[0]).name in ("launcher.py", "vaultdb") else message


def without_data(*words: str) -> str:
    """Return a shell command line that runs `words` with this program's --config and --set options."""
    given = (word for option in _given_options() if option[0] != "--data" for word in option)
    return _printable(f"{program()} {shlex.join([*words, *given])}")


def expand_home(path: str) -> str:
    """Expand `~`, which a shell does not do in quotes or in `--data=~/x`, unless the path exists as it is written."""
    return path if os.path.lexists(path) else os.path.expanduser(path)


def _given_options() -> Iterator[tuple[str, str]]:
    words = iter(sys.argv[1:])
    for word in words:
        name, equals, value = word.partition("=")
        if name in _OPTIONS:
            value = value if equals else next(words, "")
            yield name, value if name == "--set" else os.path.abspath(expand_home(value))


def options() -> tuple[str, ...]:
    """Return the options with which other commands find the same cluster, from any directory and any shell."""
    found = [word for option in _given_options() for word in option]
    if "--config" not in found and not sys.argv[0].endswith("launcher.py") and os.path.lexists(LOCAL_CONFIG):
        found += ["--config", os.path.abspath(LOCAL_CONFIG)]
    if "--data" not in found and os.path.isabs(data_dir := expand_home(os.environ.get("VAULTDB_DATA_DIR", ""))):
        found += ["--data", data_dir]
    return tuple(map(_printable, found))


def _printable(word: str) -> str:
    """Replace bytes that are not UTF-8 with question marks, because a message cannot hold them."""
    return word.encode(errors="replace").decode()
