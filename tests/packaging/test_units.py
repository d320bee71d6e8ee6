"""Checks the systemd units and related files against the documentation, the configuration and the command line."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from click import UsageError

from vaultdb import config
from vaultdb.cluster import defaults
from vaultdb.supervisor import policy
from vaultdb.supervisor.open_files import OPEN_FILES_MAX

PROJECT = Path(__file__).parents[2]
PACKAGING = PROJECT / "packaging"
USAGE = UsageError.exit_code
UNITS = ["vaultdb.service", "vaultdb-monitor.service", "vaultdb-archive.service"]
EXPOSURE_MAX = 40
"""The highest acceptable exposure level reported by `systemd-analyze security`, in tenths."""


def settings(unit: str) -> dict[str, list[str]]:
    """Return the values of each setting in the unit, in file order."""
    found: dict[str, list[str]] = {}
    for name, value in re.findall(r"^(\w+)=(.*)$", (PACKAGING / unit).read_text(encoding="utf-8"), re.MULTILINE):
        found.setdefault(name, []).append(value)
    return found


def only(unit: str, name: str) -> str:
    (value,) = settings(unit)[name]
    return value


def examples(name: str) -> list[str]:
    """Return the example values for the variable `name` in the comments of node.env."""
    return re.findall(rf"^#   {name}=(.*)$", (PACKAGING / "node.env").read_text(encoding="utf-8"), re.MULTILINE)


@pytest.fixture
def analyze() -> str:
    program = shutil.which("systemd-analyze")
    if program is None:
        pytest.skip("NOT TESTED: systemd-analyze not found (apt install systemd)")
    return program


@pytest.mark.long
@pytest.mark.parametrize("unit", UNITS)
def test_systemd_accepts_the_unit_and_rates_it_as_sandboxed(unit: str, analyze: str, tmp_path: Path) -> None:
    text = (PACKAGING / unit).read_text(encoding="utf-8")
    copy = tmp_path / unit
    copy.write_text(text.replace("/usr/bin/vaultdb", sys.executable))  # systemd checks that the program exists
    verified = subprocess.run([analyze, "verify", "--man=no", copy], capture_output=True, text=True)
    unit_messages = [line for line in verified.stderr.splitlines() if unit in line]
    assert (verified.returncode, unit_messages) == (0, [])
    judge = [analyze, "security", "--offline=yes", "--no-pager", f"--threshold={EXPOSURE_MAX}", str(copy)]
    judged = subprocess.run(judge, capture_output=True, text=True)
    assert judged.returncode == 0, judged.stdout + judged.stderr


def test_unrecoverable_failures_are_not_restarted() -> None:
    """Planted bug: systemd restarts the node every second after an exit code that the supervisor treats as
    permanent.
    """
    codes = {int(code) for code in only("vaultdb.service", "RestartPreventExitStatus").split()}
    assert codes == {USAGE, *map(int, policy.PERMANENT_FAILURES)}
    table = re.findall(r"^\| (\d+) \|.*\| stops the node \|", page("failures.md"), re.MULTILINE)
    assert codes - {USAGE} == {int(code) for code in table}
    of_the_monitor = {int(code) for code in only("vaultdb-monitor.service", "RestartPreventExitStatus").split()}
    assert of_the_monitor < codes


@pytest.mark.parametrize("unit", UNITS)
def test_everything_else_is_restarted_for_ever(unit: str) -> None:
    """Planted bug: systemd's default start limit applies, so a node with a full disk stays down permanently."""
    assert (only(unit, "Restart"), only(unit, "StartLimitIntervalSec")) == ("on-failure", "0")


@pytest.mark.parametrize("unit", UNITS)
@pytest.mark.parametrize("node", examples("NODE"))
def test_the_command_line_is_understood(unit: str, node: str, tmp_path: Path) -> None:
    """The unit's command is run with a missing configuration file, which must be the only error."""
    program, *arguments = only(unit, "ExecStart").replace("$NODE", node).split()
    assert program == "/usr/bin/vaultdb"
    missing = str(tmp_path / "production.toml")
    arguments = [missing if argument == "/etc/vaultdb/production.toml" else argument for argument in arguments]
    assert missing in arguments
    command = [sys.executable, "-m", "vaultdb.cli", *arguments]
    refused = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True)
    assert refused.returncode == USAGE
    assert refused.stderr == f"Error: {missing}: the file cannot be read: No such file or directory\n"


def test_a_nodes_environment_variables_are_not_configuration_errors() -> None:
    """Planted bug: the variable is named VAULTDB_NODE, which the configuration rejects as an unknown field."""
    text = (PACKAGING / "node.env").read_text(encoding="utf-8")
    assert [line for line in text.splitlines() if not line.startswith("#")] == []
    given = dict(re.findall(r"^#   (\w+)=(.*)$", text, re.MULTILINE))
    given["TMPDIR"] = only("vaultdb.service", "Environment").removeprefix("TMPDIR=")
    loaded = config.load(defaults.PRODUCTION, environment=given)
    assert loaded.api.cache_bytes == int(given["VAULTDB_API__CACHE_BYTES"])


def test_the_monitor_can_read_what_nodes_can() -> None:
    """Planted bug: the monitor runs as a separate user, and cannot read the keys that `config init --secure` writes.
    They belong to the user that runs the nodes.
    """
    assert only("vaultdb-monitor.service", "User") == only("vaultdb.service", "User")
    assert "DynamicUser" not in settings("vaultdb-monitor.service")


def test_the_monitor_may_write_its_history_and_sees_no_data_of_nodes() -> None:
    monitor, production = settings("vaultdb-monitor.service"), config.load(defaults.PRODUCTION, environment={})
    assert monitor["BindPaths"] == [str(production.history_path)] == [f"/var/lib/{monitor['StateDirectory'][0]}"]
    assert monitor["TemporaryFileSystem"] == [f"{production.data_dir}:ro"]


def test_directories_and_timeouts_are_consistent() -> None:
    """All files agree on the data directory, the user and the socket directory, and systemd allows enough time for a
    clean stop.
    """
    node = settings("vaultdb.service")
    production = config.load(defaults.PRODUCTION, environment={})
    assert production.data_dir == f"/var/lib/{node['StateDirectory'][0]}"
    assert node["Environment"] == [f"TMPDIR=/run/{node['RuntimeDirectory'][0]}"]
    assert int(node["TimeoutStopSec"][0]) * 1000 > production.supervisor.stop_deadline_ms
    assert int(node["LimitNOFILE"][0]) >= OPEN_FILES_MAX
    (user,) = re.findall(r"^u (\S+) - \"[^\"]+\" (\S+)$", (PACKAGING / "vaultdb.sysusers").read_text(), re.MULTILINE)
    assert user == (node["User"][0], production.data_dir)
    (tmpfiles_entry,) = re.findall(
        r"^d (\S+) 0755 (\S+) (\S+)$", (PACKAGING / "vaultdb.tmpfiles").read_text(), re.MULTILINE
    )
    assert tmpfiles_entry == (production.data_dir, user[0], user[0])


def test_the_package_preserves_local_edits() -> None:
    kept = (PACKAGING / "debian" / "conffiles").read_text().split()
    assert [f"-{path}" for path in kept] == settings("vaultdb.service")["EnvironmentFile"]


def page(name: str) -> str:
    return (PROJECT / "docs" / "operating" / name).read_text(encoding="utf-8")


def test_files_named_in_the_documentation_exist() -> None:
    named = set(
        re.findall(
            r"\(\.\./\.\./(packaging/[^)#]+)\)", "".join(map(page, ("operations.md", "monitor.md", "archive.md")))
        )
    )
    assert {f"packaging/{unit}" for unit in UNITS} <= named
    assert [path for path in sorted(named) if not (PROJECT / path).exists()] == []


def test_journald_does_not_limit_the_rate_of_audit_events() -> None:
    assert only("vaultdb.service", "LogRateLimitIntervalSec") == "0"
