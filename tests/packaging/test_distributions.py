"""The `vaultdb` and `vaultdb-client` packages that `make dist` builds work both separately and side by side."""

from __future__ import annotations

import ast
import os
import re
import sys
import tomllib
from pathlib import Path

import pytest

import vaultdb
from tests.documentation.pages import PROJECT, printed, programs
from tests.packaging.environments import BUILD, PIP, Environment, copy_of_source, repository_of, run
from tests.patient import PatientCluster

pytestmark = [pytest.mark.system, pytest.mark.timeout(1800)]

_CLIENT_METADATA = tomllib.loads((PROJECT / "packaging" / "client" / "pyproject.toml").read_text(encoding="utf-8"))[
    "project"
]
CLIENT_NEEDS = [name.partition(">=")[0] for name in _CLIENT_METADATA["dependencies"]]
"""The dependencies that pip would install along with vaultdb-client."""
_ANSWERS = "from vaultdb import AsyncClient, Client, client; print(*(getattr(client, name) for name in client.__all__))"


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a copy of the sources in a new Git repository with one commit."""
    directory = copy_of_source(tmp_path_factory.mktemp("built") / "source")
    repository_of(directory)
    return directory


@pytest.fixture(scope="module")
def wheels(source: Path) -> dict[str, Path]:
    """Build the wheels, and return their paths by package name."""
    run(source / "packaging" / "build_dist.sh", cwd=source, PYTHON=sys.executable)
    found = {path.name.split("-")[0].replace("_", "-"): path for path in (source / "dist").glob("*.whl")}
    assert found.keys() == {"vaultdb", "vaultdb-client"}
    assert len(list((source / "dist").glob("*.tar.gz"))) == 2
    return found


@pytest.fixture(scope="module")
def installed(wheels: dict[str, Path], tmp_path_factory: pytest.TempPathFactory) -> Environment:
    """Return an environment with `vaultdb` installed. Tests must not modify it."""
    environment = Environment(tmp_path_factory.mktemp("installed"))
    environment.install(wheels["vaultdb"])
    return environment


@pytest.fixture(scope="module")
def light(wheels: dict[str, Path], tmp_path_factory: pytest.TempPathFactory) -> Environment:
    """Return an environment with only `vaultdb-client` and its declared dependencies. Tests must not modify it."""
    environment = Environment(tmp_path_factory.mktemp("light"), others=CLIENT_NEEDS)
    environment.install(wheels["vaultdb-client"])
    return environment


def version_of(program: Path) -> str:
    """Return the output of `--version` in a checkout or an unpacked archive."""
    return run(sys.executable, "-m", "vaultdb.cli", "--version", cwd=program)


@pytest.mark.long
def test_the_version_includes_the_commit_for_every_install_method(
    source: Path, installed: Environment, tmp_path: Path
) -> None:
    commit = run("git", "rev-parse", "--short=7", "HEAD", cwd=source).strip()
    expected = f"VaultDB, version {vaultdb.__version__} ({commit})\n"
    assert version_of(source) == expected
    for name in ("archive", "sdist"):
        (tmp_path / name).mkdir()
    run("git", "archive", "--output", tmp_path / "archive.tar", "HEAD", cwd=source)
    run("tar", "xf", tmp_path / "archive.tar", cwd=tmp_path / "archive")
    assert version_of(tmp_path / "archive") == expected
    run("tar", "xf", next((source / "dist").glob("vaultdb-*.tar.gz")), "--strip=1", cwd=tmp_path / "sdist")
    assert version_of(tmp_path / "sdist") == expected
    assert installed.run("vaultdb", "--version") == expected


@pytest.mark.long
def test_the_package_includes_the_prometheus_files(installed: Environment) -> None:
    """The files are installed at the path given in docs/operating/metrics.md."""
    files = {path.name for path in (PROJECT / "packaging" / "monitoring").iterdir()}
    assert files
    assert {path.name for path in (installed.programs.parent / "share" / "vaultdb" / "monitoring").iterdir()} == files


@pytest.mark.long
def test_pytest_finds_the_fixtures_of_the_package(installed: Environment, tmp_path: Path) -> None:
    program = tmp_path / "test_desk.py"
    program.write_text("def test(vault):\n    assert vault.increment('a') == 1\n")
    without = [f"-pno:{plugin}" for plugin in ("cacheprovider", "hypothesispytest", "schemathesis")]
    assert "1 passed" in installed.run("python", "-m", "pytest", *without, str(program))


@pytest.mark.long
def test_git_is_asked_for_the_version_only(source: Path, tmp_path: Path) -> None:
    """Planted bug: Git is run to look up the commit whenever the CLI is loaded."""
    (tmp_path / "git").write_text(f"#!/bin/sh\ntouch {tmp_path}/asked\n")
    (tmp_path / "git").chmod(0o755)
    for argument, runs_git in (("--help", False), ("--version", True)):
        run(sys.executable, "-m", "vaultdb.cli", argument, cwd=source, PATH=str(tmp_path) + os.pathsep + os.defpath)
        assert (tmp_path / "asked").exists() == runs_git, argument


def test_every_package_names_the_copyright_holder_as_author() -> None:
    """The author of each package is the copyright holder in LICENSE. Planted bug: the Debian package gives an
    unmonitored email address.
    """
    (holder,) = re.findall(
        r"^Copyright \(c\) \d+ (.+)$", (PROJECT / "LICENSE").read_text(encoding="utf-8"), re.MULTILINE
    )
    whole = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert whole["authors"] == _CLIENT_METADATA["authors"] == [{"name": holder}]


@pytest.mark.long
def test_the_client_package_does_everything_its_page_shows(light: Environment) -> None:
    """The examples in the client documentation run with only the package's declared dependencies.

    Planted bug: a client module imports msgpack at load time.
    """
    page = programs("docs/developing/client.md")
    with PatientCluster(1) as cluster:
        address = f"127.0.0.1:{cluster.base_port}"
        text = "\n".join(block.text for block in page).replace('"127.0.0.1"', f'"{address}"')
        output = light.run("python", "-c", text)
    assert output.splitlines() == [line for block in page for line in printed(block)]


@pytest.mark.long
def test_the_client_package_declares_all_its_dependencies(light: Environment) -> None:
    """Optional and lazy imports must be declared too."""
    needed = set[str]()
    for path in (light.packages / "vaultdb-client").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.ImportFrom):
                needed.add((node.module or "").split(".")[0])
            elif isinstance(node, ast.Import):
                needed |= {alias.name.split(".")[0] for alias in node.names}
    named = {*CLIENT_NEEDS, *_CLIENT_METADATA["optional-dependencies"]}
    for_type_checkers = {"typing_extensions"}  # type checkers have it built in
    assert needed - set(sys.stdlib_module_names) - for_type_checkers - {"vaultdb"} == named, (
        "packaging/client/pyproject.toml asks for others"
    )


@pytest.mark.long
def test_the_client_package_works_in_a_plain_directory(wheels: dict[str, Path], tmp_path: Path) -> None:
    """Bundles for cloud functions are installed this way. Python reads .pth files only in site-packages, so the package
    must not depend on one.
    """
    environment = Environment(tmp_path / "light", others=CLIENT_NEEDS)
    run(*PIP, "install", *BUILD, "--no-deps", f"--target={tmp_path / 'bundle'}", wheels["vaultdb-client"], cwd=tmp_path)
    assert environment.run("python", "-c", _ANSWERS, PYTHONPATH=str(tmp_path / "bundle"))


@pytest.mark.long
def test_each_package_installs_and_uninstalls_alongside_the_other(wheels: dict[str, Path], tmp_path: Path) -> None:
    """Planted bug: both wheels contain vaultdb/__init__.py, so uninstalling one breaks the other."""
    environment = Environment(tmp_path / "both")
    before = set(environment.packages.iterdir())

    def check(*installed: str) -> None:
        assert environment.run("python", "-c", _ANSWERS)
        where = environment.run("python", "-c", "import vaultdb; print(vaultdb.__file__)")
        assert ("vaultdb-client" in where) == (installed == ("vaultdb-client",))
        if "vaultdb" in installed:
            assert "Usage" in environment.run("vaultdb", "--help")

    environment.install(wheels["vaultdb"])
    check("vaultdb")
    environment.install(wheels["vaultdb-client"])
    check("vaultdb", "vaultdb-client")
    environment.remove("vaultdb")
    check("vaultdb-client")
    environment.install(wheels["vaultdb"])
    check("vaultdb-client", "vaultdb")
    environment.remove("vaultdb-client")
    check("vaultdb")
    environment.remove("vaultdb")
    assert set(environment.packages.iterdir()) == before, "something was left behind"


@pytest.mark.long
def test_a_checkout_takes_precedence_over_the_client_package(
    source: Path, wheels: dict[str, Path], tmp_path: Path
) -> None:
    """A VaultDB developer may have an editable installation alongside a program that depends on vaultdb-client."""
    environment = Environment(tmp_path / "editable")
    environment.install(wheels["vaultdb-client"])
    environment.install(f"--editable={source}")
    assert str(source) in environment.run("python", "-c", "import vaultdb; print(vaultdb.__file__)")
    assert "Usage" in environment.run("vaultdb", "--help")


@pytest.mark.long
def test_the_client_package_also_installs_from_the_repository(tmp_path: Path) -> None:
    url = repository_of(copy_of_source(tmp_path / "repository"))
    environment = Environment(tmp_path / "light", others=[*CLIENT_NEEDS, "setuptools"])
    environment.install(f"{url}#subdirectory=packaging/client")
    assert environment.run("python", "-c", _ANSWERS)
