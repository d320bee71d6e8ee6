"""Tests that `python launcher.py` finds, creates, updates and repairs the virtual environment, under any Python."""

from __future__ import annotations

import ast
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
from packaging.specifiers import SpecifierSet

from requirements import environment
from tests.packaging.checkout import EXIT_STATUS, PROJECT, Checkout, finish

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]


@pytest.fixture
def fresh(tmp_path: Path) -> Checkout:
    """A checkout in which the launcher has never run."""
    return Checkout(tmp_path / "checkout")


@pytest.fixture(scope="module")
def _prepared(tmp_path_factory: pytest.TempPathFactory) -> Checkout:
    """A checkout whose environment was created by a start that had to discard the remains of an interrupted one."""
    checkout = Checkout(tmp_path_factory.mktemp("made") / "checkout")
    leftover = checkout.environment / "bin" / "python"
    leftover.parent.mkdir(parents=True)
    leftover.symlink_to(sys.executable)
    unfinished = checkout.directory / ".venv.unfinished"
    unfinished.touch()
    result, output = checkout.start("status", "--json")
    assert result["prefix"] == str(checkout.environment)
    assert result["config"] == str(checkout.directory / "config" / "local.toml")
    assert [line.split()[0] for line in output.splitlines()] == ["Creating", "Installing"]
    assert not unfinished.exists()
    return checkout


@pytest.fixture
def prepared(_prepared: Checkout, tmp_path: Path) -> Checkout:
    """A checkout in which the launcher has run before, with a complete environment."""
    checkout = Checkout(tmp_path / "checkout")
    shutil.copytree(_prepared.environment, checkout.environment, symlinks=True)
    shutil.copy2(_prepared.directory / "requirements/run.lock", checkout.directory / "requirements")
    return checkout


@pytest.mark.long
def test_an_existing_environment_is_used_silently(prepared: Checkout) -> None:
    """Promise: the launcher re-executes itself there with the same pid and arguments, and exits with the program's
    status.
    """
    result, output = prepared.start("logs", "node 0", "-f")
    assert (result["prefix"], result["needle"], output) == (str(prepared.environment), "1.0", "")


@pytest.mark.long
def test_the_project_is_importable_in_the_environment(prepared: Checkout, tmp_path: Path) -> None:
    """Promise: with `.venv/bin` on the PATH, the `vaultdb` command and `import vaultdb` work in any directory.

    Planted bug: neither is set up. The commands in the documentation are then not found, and a program outside the
    checkout fails with "No module named 'vaultdb'".
    """
    prepared.start()  # this adds both to an environment that an earlier release created
    elsewhere = tmp_path / "a program's place"
    elsewhere.mkdir()
    variables = prepared.variables(PATH=f"{prepared.environment / 'bin'}:{os.environ['PATH']}")

    def run(*command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(command, cwd=elsewhere, env=variables, capture_output=True, text=True)

    done = run("vaultdb", "put", "a b", "-1")
    assert (done.returncode, done.stderr) == (EXIT_STATUS, "")
    result = json.loads(done.stdout)
    assert (result["arguments"], result["prefix"]) == (["put", "a b", "-1"], str(prepared.environment))
    assert result["config"] == str(prepared.directory / "config" / "local.toml")
    (elsewhere / "first.py").write_text("import vaultdb.cli; print(vaultdb.cli.__file__)")
    assert run("python", "first.py").stdout.strip() == str(prepared.directory / "vaultdb" / "cli.py")


@pytest.mark.long
@pytest.mark.skipif(shutil.which("make") is None, reason="make is missing")
def test_make_and_the_launcher_do_not_repeat_each_others_work(prepared: Checkout) -> None:
    """Planted bug: the launcher writes a stamp file that make considers out of date."""

    def make(*arguments: str) -> int:
        return subprocess.run(["make", *arguments], cwd=prepared.directory, env=prepared.variables()).returncode

    assert make("--question", ".venv/run.stamp") == 0
    prepared.lock("2.0")
    assert make("--question", ".venv/run.stamp") == 1
    assert make("--silent", ".venv/run.stamp") == 0
    result, output = prepared.start()
    assert (result["needle"], output) == ("2.0", "")


@pytest.mark.long
@pytest.mark.parametrize("python", ["another", "its own"])
def test_changed_requirements_are_installed(prepared: Checkout, python: str) -> None:
    """They are installed only once, even if the lock file's modification time is in the future."""
    prepared.lock("2.0")
    ahead_ns = (prepared.directory / "requirements/run.lock").stat().st_mtime_ns + 10**13
    os.utime(prepared.directory / "requirements/run.lock", ns=(ahead_ns, ahead_ns))
    program = prepared.environment / "bin" / "python" if python == "its own" else sys.executable
    result, output = prepared.start(python=program)
    assert (result["needle"], output.count("\n")) == ("2.0", 1)
    assert output.startswith("Installing the packages in requirements/run.lock")
    assert prepared.start(python=program)[1] == ""


def test_a_python_that_has_the_packages_is_kept(fresh: Checkout, monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: no virtual environment is created if the running Python already has suitable versions of the
    packages.
    """
    monkeypatch.setattr(environment, "PROJECT", fresh.directory)
    for dependencies, fits in [
        (["pytest>=8"], True),
        (["pytest>=8,<1000", "pytest-xdist>=3"], True),
        (["pytest>=8,<8.0.1"], False),
        (["pytest>=1000"], False),
        (["pytest>=8", "needle>=1"], False),
    ]:
        (fresh.directory / "pyproject.toml").write_text(f"[project]\ndependencies = {dependencies}\n")
        assert environment.has_packages() == fits, dependencies
    monkeypatch.undo()
    assert environment.has_packages()
    (fresh.directory / "pyproject.toml").write_text('[project]\ndependencies = ["pytest>=8"]\n')
    (fresh.directory / "needle.py").write_text("version = 'here'")
    result, output = fresh.start()
    assert (result["prefix"], output) == (sys.prefix, "")
    assert not fresh.environment.exists()


def is_recreated(checkout: Checkout) -> bool:
    """Return whether a start begins by recreating the environment. The launcher is killed before it finishes."""
    launcher = checkout.launch()
    assert launcher.stderr is not None
    messages = (line for line in launcher.stderr if not line.startswith("Waiting"))
    output = next(messages, "")
    finish(launcher, signal.SIGKILL)
    return output.startswith(f"Creating the virtual environment {checkout.environment} with ")


@pytest.mark.long
@pytest.mark.parametrize("damage", ["the system's Python was replaced", "its configuration is lost", "no Python"])
def test_a_broken_environment_is_recreated(prepared: Checkout, damage: str) -> None:
    if damage == "no Python":
        (prepared.environment / "bin" / "python").unlink()
        (prepared.environment / "bin" / "python").symlink_to("/nowhere/python3")
    elif damage == "its configuration is lost":
        (prepared.environment / "pyvenv.cfg").unlink()
    else:
        (prepared.environment / "lib" / f"python3.{sys.version_info.minor}").rename(
            prepared.environment / "lib" / "python3.1"
        )
    assert is_recreated(prepared)


@pytest.mark.long
def test_a_link_to_the_environment_of_another_checkout_changes_nothing_there(
    prepared: Checkout, tmp_path: Path
) -> None:
    """Promise: a linked environment is used unchanged, even if it is out of date, and is never emptied."""
    elsewhere = tmp_path / "elsewhere"
    prepared.environment.rename(elsewhere)
    prepared.environment.symlink_to(elsewhere)
    prepared.lock("2.0")
    result, output = prepared.start()
    assert (result["needle"], output) == ("1.0", "")
    (elsewhere / "pyvenv.cfg").unlink()
    assert "does not work; repair it, or delete the link" in prepared.refuse()
    assert (elsewhere / "run.stamp").exists()


def break_off(checkout: Checkout) -> None:
    """Press Ctrl-C while packages are being downloaded, and check that the launcher exits without a traceback."""
    with socket.create_server(("127.0.0.1", 0)) as silent_index:
        url = f"http://127.0.0.1:{silent_index.getsockname()[1]}/"
        launcher = checkout.launch(PIP_NO_INDEX="0", PIP_FIND_LINKS="", PIP_INDEX_URL=url)
        silent_index.settimeout(300)
        connection, _ = silent_index.accept()
        with connection:
            _, errors = finish(launcher, signal.SIGINT)
    assert launcher.returncode == 130
    assert "Traceback" not in errors


@pytest.mark.long
def test_an_environment_left_incomplete_by_ctrl_c_is_repaired(prepared: Checkout) -> None:
    """Promise: an environment in which an interrupted pip has half removed a package is recreated."""
    prepared.lock("2.0")
    break_off(prepared)
    (packages,) = prepared.environment.glob("lib/python*/site-packages")
    (packages / "needle.py").rename(packages / "~eedle.py")
    assert is_recreated(prepared)


@pytest.fixture
def no_network() -> Iterator[dict[str, str]]:
    """Environment variables that point pip to a package index that refuses connections."""
    with socket.socket() as nobody_listens:
        nobody_listens.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{nobody_listens.getsockname()[1]}/"
        yield {"PIP_NO_INDEX": "0", "PIP_FIND_LINKS": "", "PIP_INDEX_URL": url, "PIP_RETRIES": "1"}


@pytest.mark.long
@pytest.mark.parametrize("python", ["another", "its own"])
def test_compatible_installed_packages_suffice_offline(
    prepared: Checkout, no_network: dict[str, str], python: str
) -> None:
    """Promise: a changed lock file does not prevent an offline start if the installed packages are suitable.
    The launcher prints one notice, and updates them once the network is back.
    """
    prepared.lock("2.0")
    program = prepared.environment / "bin" / "python" if python == "its own" else sys.executable
    result, output = prepared.start("status", python=program, **no_network)
    assert result["needle"] == "1.0"
    begun, kept = output.splitlines()
    assert begun.startswith("Installing")
    assert kept == (
        "Continuing with the installed packages, which are compatible:"
        " the package index cannot be reached (Connection refused)."
    )
    result, output = prepared.start()
    assert (result["needle"], output.count("\n")) == ("2.0", 1)


@pytest.mark.long
def test_ctrl_c_while_packages_are_fetched_changes_nothing(prepared: Checkout, no_network: dict[str, str]) -> None:
    """Promise: an environment that worked before still works, even offline. Planted bug: it is recreated from
    scratch.
    """
    prepared.lock("2.0")
    break_off(prepared)
    result, output = prepared.start(**no_network)
    assert result["needle"] == "1.0"
    assert "Creating" not in output
    result, output = prepared.start()
    assert (result["needle"], output.count("\n")) == ("2.0", 1)
    assert not (prepared.directory / ".venv.unfinished").exists()


@pytest.mark.long
def test_missing_packages_are_listed_when_offline(prepared: Checkout, no_network: dict[str, str]) -> None:
    """Promise: the launcher prints one error message, and leaves the environment intact."""
    prepared.lock("2.0")
    (prepared.directory / "pyproject.toml").write_text('[project]\ndependencies = ["needle>=2"]\n')
    output = prepared.refuse(**no_network)
    assert output.startswith(
        "Error: the package index cannot be reached (Connection refused), and packages are missing"
    )
    assert output.endswith(": needle>=2.")
    assert prepared.start()[1].startswith("Installing")


@pytest.mark.long
def test_pip_errors_are_reported(prepared: Checkout) -> None:
    """Here, pip rejects a package whose hash differs from the one in the lock file."""
    prepared.lock("2.0")
    lock = prepared.directory / "requirements/run.lock"
    lock.write_text(lock.read_text().replace("sha256:", "sha256:0")[:-2] + "\n")
    assert "the packages cannot be installed: THESE PACKAGES DO NOT MATCH THE HASHES" in prepared.refuse()


def start_changed(checkout: Checkout, change: str, **variables: str) -> tuple[int, str]:
    """Run the statement `change` and then the launcher in one interpreter. Return the exit status and standard
    error.
    """
    run = "sys.argv = ['launcher.py']; runpy.run_path('launcher.py', run_name='__main__')"
    done = subprocess.run(
        [sys.executable, "-c", f"import runpy, sys; {change}; {run}"],
        cwd=checkout.directory, env=checkout.variables(**variables), capture_output=True, text=True,
    )  # fmt: skip
    return done.returncode, done.stderr


@pytest.mark.parametrize("module", ["venv", "ensurepip"])
def test_a_python_without_venv_is_reported_with_a_remedy(fresh: Checkout, module: str) -> None:
    """Debian ships these modules in a separate package."""
    code, output = start_changed(fresh, f"sys.modules[{module!r}] = None")
    assert (code, output.count("\n")) == (1, 1)
    assert "cannot create virtual environments; on Debian and Ubuntu, install python3-venv" in output


def test_the_metadata_states_the_supported_versions() -> None:
    server, client = (
        SpecifierSet(tomllib.loads((PROJECT / path).read_text())["project"]["requires-python"])
        for path in ("pyproject.toml", "packaging/client/pyproject.toml")
    )
    assert tuple(server.filter(f"3.{minor}" for minor in range(100))) == environment.PYTHON_VERSIONS
    assert "3.99" in client


@pytest.mark.parametrize("version", [(3, 15, 1), (3, 10, 13), (2, 7, 18)], ids=["3.15", "3.10", "2.7"])
def test_an_unsupported_python_is_refused_before_anything_is_installed(
    fresh: Checkout, version: tuple[int, ...]
) -> None:
    code, output = start_changed(fresh, pretend(version), PATH=str(fresh.directory))
    assert (code, output.count("\n")) == (1, 1)
    oldest, *_, newest = environment.PYTHON_VERSIONS
    assert output.startswith(f"Error: VaultDB needs Python {oldest} to {newest}, but ")
    assert f"is {'.'.join(map(str, version))}" in output
    assert not list(fresh.directory.glob(".venv*"))


@pytest.mark.long
def test_an_unsupported_python_finds_a_supported_one_on_the_path(fresh: Checkout, tmp_path: Path) -> None:
    """It skips a program of the same name that fails, as pyenv's shim for an inactive version does."""
    for directory, program in (("shims", "/bin/false"), ("bin", sys.executable)):
        (tmp_path / directory).mkdir()
        (tmp_path / directory / f"python3.{sys.version_info.minor}").symlink_to(program)
    change = f"{pretend((3, 15, 1))}; sys.executable = '/bin/false'"
    code, output = start_changed(fresh, change, PATH=f"{tmp_path / 'shims'}:{tmp_path / 'bin'}")
    assert code == EXIT_STATUS, output
    assert f" with {os.path.realpath(sys.executable)}.\n" in output


@pytest.mark.long
def test_an_old_python_switches_to_an_existing_environment(prepared: Checkout) -> None:
    """Promise: once the environment exists (see `make run PYTHON=...`), the launcher also works with an old system
    Python.
    """
    assert start_changed(prepared, pretend((3, 6, 15))) == (EXIT_STATUS, "")


def pretend(version: tuple[int, ...]) -> str:
    return f"sys.version_info = {version}; sys.version = '{'.'.join(map(str, version))} (main)'"


def test_old_pythons_can_parse_the_version_check() -> None:
    """Python 3.7 is the oldest syntax checked here. launcher.py avoids annotations and f-strings so that Python 2 can
    parse it.
    """
    ast.parse((PROJECT / "requirements/environment.py").read_text(), feature_version=(3, 7))
    launcher = ast.walk(ast.parse((PROJECT / "launcher.py").read_text()))
    assert not [node for node in launcher if isinstance(node, ast.FunctionDef | ast.AnnAssign | ast.JoinedStr)]
