"""A checkout with a running cluster, in which the documented commands run as written.

The shell's PATH contains only Python, `PROGRAMS` and `SUBSTITUTES`, so a page that uses any other program
fails. Ports and paths in the commands are rewritten to refer to the test cluster.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
from typing import Self

from bench.harness.cluster import LocalCluster
from tests import fork_server
from tests.documentation import answers
from tests.documentation.pages import PROJECT, Command
from tests.processes import wait_until

NODES = 5
PROGRAMS = ("cat", "curl", "cut", "grep", "mkdir", "mv", "redis-cli", "sh", "sleep", "tar")
SUBSTITUTES = {
    "python3": 'exec python "$@"',
    "vaultdb": 'exec python -m vaultdb.cli "$@"',
    "sudo": 'exec "$@"',
    "systemctl": 'for unit; do :; done; test -f "packaging/$unit.service"',
    "make": f'exec {shutil.which("make")} --dry-run "$@"',
}
"""The shell script that runs in place of each of these programs."""
NOT_FOUND = 127
SURVIVOR = 3
"""The node from whose data docs/operating/backup.md recovers a new cluster."""
OWN_CONFIGURATION = "new.toml"
"""The configuration file of the second cluster, into which docs/operating/backup.md restores a backup."""
_STARTS = re.compile(r"^(python3? launcher\.py|vaultdb)( start( --detach)?)?$")
_OFFLINE = re.compile(r" (backup --local|recover) ")
_ENDLESS = re.compile(
    r"^(python3? launcher\.py|vaultdb)( start( --config \S+)?)?$|curl -N|node --join|examples\.locks|^python - "
)
_SAVED_PROGRAM = re.compile(r"python (?!launcher)\w+\.py")
"""A command that runs a program which the reader has saved from the page."""
_ASSIGNMENT = re.compile(r"(\w+)=\$\(.*\)")
"""A command that stores its output in a shell variable, for the commands that follow."""
_PORT = re.compile(r"\b1([13])00(\d)\b")
"""Matches the documented HTTP and Redis ports."""
_LAUNCHER_PID, _PROCESS_PID = "4711", "4712"
_SHORT_RUN = "--seconds 0.5"
"""Shortens each workload of `vaultdb bench`, which keeps both processors busy."""
_A_LEASE = "5d0c…"
_CONFIRMATION = "the others are lost"
_PATIENT = "[api]\nleader_wait_ms = 15_000\nrequest_timeout_ms = 30_000\n"
"""curl and redis-cli do not retry, so the nodes wait for the end of an election instead of refusing a request."""


class Sandbox:
    """Owns a cluster and any commands that keep running in the background, until `close` is called."""

    def __init__(self) -> None:
        self.cluster = LocalCluster(NODES)
        with self.cluster.config_path.open("a", encoding="utf-8") as configuration:
            configuration.write(_PATIENT)
        self.directory = self.cluster.directory / "checkout"
        self._second: LocalCluster | None = None
        self._runs = False
        self._background: list[subprocess.Popen[str]] = []
        self._actual_ids: dict[str, str] = {}
        self._variables: dict[str, str] = {}
        self._make_checkout()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _make_checkout(self) -> None:
        self.directory.mkdir()
        for path in PROJECT.iterdir():
            if path.name not in ("config", "data", "dist", ".git", "launcher.py"):
                (self.directory / path.name).symlink_to(path)
        shutil.copy(PROJECT / "launcher.py", self.directory)  # it loads the configuration relative to its own path
        (self.directory / "data").symlink_to(self.cluster.directory)
        (self.directory / "config").mkdir()
        (self.directory / "config" / "local.toml").symlink_to(self.cluster.config_path)
        (self.directory / "config" / "production.toml").symlink_to(PROJECT / "config" / "production.toml")
        (self.directory / "backups").mkdir()
        programs = self.directory / "programs"
        programs.mkdir()
        for name in PROGRAMS:
            (programs / name).symlink_to(str(shutil.which(name)))
        python, self._descriptors = fork_server.python_script()
        for name, line in {"python": python, **SUBSTITUTES}.items():
            (programs / name).write_text(f"#!/bin/sh\n{line}\n")
            (programs / name).chmod(0o755)

    def close(self) -> None:
        self._stop()
        if self._second is not None:
            self._second.close()
        self.cluster.close()

    # Commands.

    def run(self, command: Command) -> None:
        """Run a command, and raise AssertionError if it fails or its output differs from the page."""
        line, comment = _without_comment(command.text)
        self._prepare(line)
        text = self._localize(line)
        if assignment := _ASSIGNMENT.fullmatch(line):
            text += f' && printf %s "${assignment[1]}"'
        if _ENDLESS.search(line):
            output = self._begin(text)
            assert output, f"{command}\nends and says nothing"
        else:
            done = subprocess.run(
                ["sh", "-c", text], cwd=self.directory, env=self._environment(), pass_fds=self._descriptors,
                capture_output=True, text=True, input=f"{_CONFIRMATION}\n", timeout=90,
            )  # fmt: skip
            assert done.returncode != NOT_FOUND, (
                f"{command}\nNo rule covers this command. Add its program to tests/documentation/workplace.py if it can"
                " run in a test, or else the command, with the test that runs it, to ELSEWHERE in test_commands.py.\n"
                f"{done.stderr}"
            )
            assert done.returncode == 0, f"{command}\nexit status {done.returncode}: {done.stdout}{done.stderr}"
            output = done.stdout
        if assignment:
            assert output, f"{command}\nsets an empty variable"
            self._variables[assignment[1]] = output
        if command.answer:
            documented = command.answer.replace(f": {_CONFIRMATION}\n", ": ")
            exactly = line.startswith("curl") or _SAVED_PROGRAM.match(line) is not None
            is_right = answers.is_shown(documented, output, exactly=exactly)
            assert is_right, f"{command}\nanswers\n{output}\nand not\n{documented}"
            self._actual_ids |= answers.match_random_ids(documented, output)
        else:
            assert "urn:vaultdb:problem:" not in output, f"{command}\nis refused: {output}"
        if comment.startswith("{"):
            assert answers.begins_with(comment, output), f"{command}\nanswers {output}"

    def _localize(self, text: str) -> str:
        """Rewrite the ids, paths, pids and ports in a command for the test cluster."""
        for documented, actual in self._actual_ids.items():
            text = text.replace(documented, actual)
        for place, mine in {
            "/etc/vaultdb/production.toml": "config/local.toml",
            "/var/lib/vaultdb": "data",
            "/backups": str(self.directory / "backups"),
        }.items():
            text = text.replace(place, mine)
        if re.search(rf"\b({_LAUNCHER_PID}|{_PROCESS_PID})\b", text):
            text = text.replace(_PROCESS_PID, str(self.cluster.pids(0)["storage"]))
            text = text.replace(_LAUNCHER_PID, str(self._launcher_pid()))
        if _A_LEASE in text:
            lease = self.cluster.request(0, "POST", "/lease", b'{"ttl_ms": 600000}').json["lease"]
            text = text.replace(_A_LEASE, lease)
        text = re.sub(r"examples\.\w+", rf"\g<0> --nodes {self._nodes()}", text)
        text = re.sub(r"^vaultdb bench\b.*", rf"\g<0> {_SHORT_RUN}", text)
        if _SAVED_PROGRAM.match(text):
            text = f"VAULTDB_NODES={self._nodes()} {text}"
        return _PORT.sub(self._port, text)

    def _port(self, match: re.Match[str]) -> str:
        return str(self.cluster.ports(int(match[2]))["http" if match[1] == "1" else "native"])

    def _launcher_pid(self) -> int:
        (pid,) = re.findall(r"^launcher: pid (\d+)$", self.cluster.launch("status").stdout, re.MULTILINE)
        return int(pid)

    def _nodes(self) -> str:
        return ",".join(f"{self.cluster.host}:{self.cluster.base_port + node}" for node in range(NODES))

    def _environment(self) -> dict[str, str]:
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("VAULTDB_", "MAKE"))}
        mine = {"PATH": str(self.directory / "programs"), "HOME": str(self.directory), "PYTHONUNBUFFERED": "1"}
        mine |= {"PIP_NO_INDEX": "1", **self._variables}  # a package that a page installs must be installed already
        return {**kept, **mine, "XDG_CACHE_HOME": str(self.cluster.directory / "cache"), "COLUMNS": "200"}

    # The state that a page assumes before a command.

    def _prepare(self, line: str) -> None:
        """Start the cluster, unless the command starts it itself or needs it stopped. Then establish any other
        preconditions that the page describes.
        """
        is_offline = _OFFLINE.search(line) or _STARTS.search(line)
        if self._runs and is_offline:
            self._stop()
        elif not self._runs and not is_offline:
            self.cluster.start()
        self._runs = not _OFFLINE.search(line) and not re.search(r"launcher\.py stop|kill -9", line)
        if OWN_CONFIGURATION in line and self._second is None:
            self._second = LocalCluster(2)
            (self.directory / OWN_CONFIGURATION).symlink_to(self._second.config_path)
        if " recover " in line:
            for node in set(range(NODES)) - {SURVIVOR}:
                shutil.rmtree(self.cluster.directory / f"node{node}")
        if "rebuild" in line and self.cluster.leader() == 3:
            self.cluster.launch("transfer", "node0")
        if line.endswith("launcher.py status") and self._runs:
            wait_until(lambda: not self.cluster.launch("status", is_checked=False).returncode, "an election is over")
        if "promote" in line:
            wait_until(self._have_learners_caught_up, "the learner has caught up")

    def _have_learners_caught_up(self) -> bool:
        result = self.cluster.launch("members", "--json", is_checked=False)
        if result.returncode:
            return False
        return all(row["caught_up"] for row in json.loads(result.stdout)["members"] if row["role"] == "learner")

    def _stop(self) -> None:
        """Stop the cluster in the way that matches how it was started: with Ctrl-C or with the stop command."""
        for process in self._background:
            _interrupt(process)
        self._background.clear()
        if self.cluster.processes():
            self.cluster.stop()

    def _begin(self, text: str) -> str:
        """Start a long-running command in the background, and return its first line of output."""
        process = subprocess.Popen(
            ["sh", "-c", f"exec {text}"], cwd=self.directory, env=self._environment(), text=True, process_group=0,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, pass_fds=self._descriptors,
        )  # fmt: skip
        self._background.append(process)
        assert process.stdout is not None
        return process.stdout.readline()


def _interrupt(process: subprocess.Popen[str]) -> None:
    """Simulate Ctrl-C, and wait for the process to exit."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGINT)
    process.communicate()


def _without_comment(text: str) -> tuple[str, str]:
    """Split a single-line command into the command and its trailing comment."""
    found = re.fullmatch(r"(.*?)\s+# (.*)", text)
    return (found[1], found[2]) if found else (text, "")
