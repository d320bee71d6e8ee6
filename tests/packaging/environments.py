"""Creates virtual environments and installs packages into them as a user would, but without network access."""

from __future__ import annotations

import os
import shutil
import site
import subprocess
import sys
from importlib import metadata
from pathlib import Path

PROJECT = Path(__file__).parents[2]
SOURCE = (
    "vaultdb", "monitor", "config", "packaging", "pyproject.toml", "setup.py", "README.md", "LICENSE", ".gitattributes",
)  # fmt: skip
"""The files and directories from which the packages are built."""
PIP = [sys.executable, "-m", "pip"]
BUILD = ["--quiet", "--disable-pip-version-check", "--no-index", "--no-build-isolation"]
"""Options that make pip build offline, with the setuptools of this interpreter."""
_VARIABLE_PREFIXES = ("VAULTDB_", "PYTHON", "PYTEST_", "XDG_", "PIP_")


def run(*command: str | Path, cwd: Path, **variables: str) -> str:
    """Run a command without this test run's environment variables, assert that it succeeds, and return its output."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(_VARIABLE_PREFIXES)}
    done = subprocess.run(
        command,
        cwd=cwd,
        env={**environment, "COLUMNS": "200", **variables},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def copy_of_source(directory: Path) -> Path:
    """Copy the sources to `directory`, because a build leaves files behind."""
    directory.mkdir()
    ignored = shutil.ignore_patterns("__pycache__", "*.egg-info")
    for name in SOURCE:
        if (PROJECT / name).is_dir():
            shutil.copytree(PROJECT / name, directory / name, ignore=ignored)
        else:
            shutil.copy(PROJECT / name, directory)
    shutil.rmtree(directory / "packaging" / "client" / "vaultdb", ignore_errors=True)
    return directory


def repository_of(source: Path) -> str:
    """Create a Git repository from the files in `source`, and return its URL."""
    git = ["git", "-c", "user.name=a", "-c", "user.email=a@example.com"]
    for command in (["init", "-q"], ["add", "."], ["commit", "-q", "-m", "Everything"]):
        run(*git, *command, cwd=source)
    return f"git+file://{source}"


class Environment:
    """A new virtual environment."""

    def __init__(self, directory: Path, *, others: list[str] | None = None) -> None:
        """`others` lists the preinstalled packages. By default, all packages of this interpreter are available."""
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", directory], check=True)
        self.programs = directory / "bin"
        (self.packages,) = directory.glob("lib/*/site-packages")
        if others is None:
            (self.packages / "others.pth").write_text("\n".join(site.getsitepackages()))
        for name in others or ():
            self._copy_package(name)

    def _copy_package(self, name: str) -> None:
        for file in metadata.files(name) or ():
            if ".." not in file.parts:
                (self.packages / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(file.locate(), self.packages / file)

    def install(self, what: str | Path) -> None:
        run(*PIP, "--python", self.programs / "python", "install", *BUILD, what, cwd=self.packages)

    def remove(self, name: str) -> None:
        run(*PIP, "--python", self.programs / "python", "uninstall", "--quiet", "--yes", name, cwd=self.packages)

    def run(self, program: str, *arguments: str, **variables: str) -> str:
        """Run one of the environment's programs, in a working directory that has no importable modules."""
        return run(self.programs / program, *arguments, cwd=self.programs, **variables)
