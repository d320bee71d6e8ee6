"""A small checkout with the real launcher.py, environment.py and Makefile, whose only dependency is `needle`.

`needle` is installed from a local directory, and no other interpreter has it. The program is a stub that prints a JSON
report of how it was started.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
import zipfile
from pathlib import Path
from typing import Any

PROJECT = Path(__file__).parents[2]
PROGRAM = """
import json, os, sys

def main(config):
    import needle
    told = {"arguments": sys.argv[1:], "prefix": sys.prefix, "pid": os.getpid(), "needle": needle.version}
    print(json.dumps(told | {"config": str(config)}))
    sys.exit(3)
"""
EXIT_STATUS = 3


class Checkout:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.wheels = directory / "wheels"
        self.wheels.mkdir(parents=True)
        (directory / "requirements").mkdir()
        for name in ("launcher.py", "requirements/__init__.py", "requirements/environment.py", "Makefile"):
            shutil.copy(PROJECT / name, directory / name)
        (directory / "vaultdb").mkdir()
        (directory / "vaultdb" / "__init__.py").touch()  # otherwise Python imports the installed vaultdb
        (directory / "vaultdb" / "cli.py").write_text(PROGRAM)
        (directory / "pyproject.toml").write_text('[project]\ndependencies = ["needle>=1.0,<3"]\n')
        self.lock("1.0")

    @property
    def environment(self) -> Path:
        return self.directory / ".venv"

    def lock(self, version: str) -> None:
        """Build a wheel of this version of `needle`, and pin it in requirements/run.lock."""
        path = self.wheels / f"needle-{version}-py3-none-any.whl"
        dist_info = f"needle-{version}.dist-info"
        files = {
            "needle.py": f"version = {version!r}\n",
            f"{dist_info}/METADATA": f"Metadata-Version: 2.1\nName: needle\nVersion: {version}\n",
            f"{dist_info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
            f"{dist_info}/RECORD": f"needle.py,,\n{dist_info}/METADATA,,\n{dist_info}/WHEEL,,\n{dist_info}/RECORD,,\n",
        }
        with zipfile.ZipFile(path, "w") as wheel:
            for name, text in files.items():
                wheel.writestr(zipfile.ZipInfo(name), text)  # no timestamp, so the hash is reproducible
        digest = hashlib.sha256(path.read_bytes()).hexdigest()
        (self.directory / "requirements/run.lock").write_text(f"needle=={version} --hash=sha256:{digest}\n")

    def variables(self, **changes: str) -> dict[str, str]:
        """Return environment variables that make the wheel directory pip's only package source."""
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("PIP_", "PYTHON", "MAKE"))}
        return {
            **kept,
            "PIP_CONFIG_FILE": os.devnull,
            "PIP_NO_INDEX": "1",
            "PIP_FIND_LINKS": str(self.wheels),
            **changes,
        }

    def launch(self, *arguments: str, python: Path | str = sys.executable, **variables: str) -> subprocess.Popen[str]:
        """Start `python launcher.py ARGUMENTS` as the leader of a new process group, as a shell does."""
        return subprocess.Popen(
            [python, "launcher.py", *arguments],
            cwd=self.directory, env=self.variables(**variables), text=True,
            stdout=subprocess.PIPE, stderr=subprocess.PIPE, process_group=0,
        )  # fmt: skip

    def start(
        self, *arguments: str, python: Path | str = sys.executable, **variables: str
    ) -> tuple[dict[str, Any], str]:
        """Run the launcher to completion, and return the program's report and the standard error output."""
        launcher = self.launch(*arguments, python=python, **variables)
        output, errors = finish(launcher)
        assert launcher.returncode == EXIT_STATUS, errors
        result: dict[str, Any] = json.loads(output)
        assert result["pid"] == launcher.pid
        assert result["arguments"] == list(arguments)
        return result, errors

    def refuse(self, *, python: Path | str = sys.executable, **variables: str) -> str:
        """Run a start that must fail with a single error message, and return it. Progress lines may precede it."""
        launcher = self.launch(python=python, **variables)
        output, errors = finish(launcher)
        assert (launcher.returncode, output) == (1, ""), errors
        *_, message = errors.splitlines()
        assert errors.count("Error") == 1
        assert "Traceback" not in errors
        return message


def finish(launcher: subprocess.Popen[str], number: signal.Signals | None = None) -> tuple[str, str]:
    """Send the signal `number`, if any, to the launcher's process group, and return its final stdout and stderr."""
    try:
        if number is not None:
            os.killpg(launcher.pid, number)
        return launcher.communicate()
    except BaseException:  # the test timed out
        os.killpg(launcher.pid, signal.SIGKILL)
        raise
