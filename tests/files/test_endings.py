"""How import and export end when they fail or are interrupted, tested on a fake cluster."""

from __future__ import annotations

import contextlib
import errno
import io
import json
import os
import signal
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from vaultdb.cli import cli
from vaultdb.cli.options import Setting
from vaultdb.cli.transfer import common
from vaultdb.errors import Unavailable
from vaultdb.files.records import ImportRecord
from vaultdb.runtime import clock


class Cluster:
    """A fake cluster that accepts every write and has two keys. `on_row` runs between the keys of a scan, and `on_put`
    before each write.
    """

    def __init__(self) -> None:
        self.total: int | None = 2
        self.written: list[ImportRecord] = []
        self.value = b"1"
        self.on_row: Callable[[], None] = lambda: None
        self.on_put: Callable[[], None] = lambda: None

    def put(self, group: Sequence[ImportRecord], _name: str) -> int:
        self.on_put()
        self.written += group
        return 7

    def count(self, _prefix: str) -> int | None:
        return self.total

    def scan_with_parts(self, prefix, at, **_options):
        return self.scan(prefix, at)

    def scan(self, _prefix: str, _at: object) -> tuple[int, Iterator[tuple[str, bytes]]]:
        def rows() -> Iterator[tuple[str, bytes]]:
            yield "a", self.value
            self.on_row()
            yield "b", self.value

        return 7, rows()


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cluster:
    one = Cluster()
    monkeypatch.setattr(common, "open_store", lambda *_: contextlib.nullcontext((one, "c1")))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    return one


@pytest.fixture
def received_signals() -> Iterator[list[int]]:
    """Install handlers that record SIGTERM and SIGHUP instead of ending the process, and yield the recorded signals."""
    found: list[int] = []
    numbers = (signal.SIGTERM, signal.SIGHUP)
    previous = [signal.signal(number, lambda number, _frame: found.append(number)) for number in numbers]
    yield found
    for number, handler in zip(numbers, previous, strict=True):
        signal.signal(number, handler)


def run(*arguments: str, status: int = 0, stdin: str | None = None) -> Result:
    result = CliRunner().invoke(cli, arguments, input=stdin, obj=Setting())
    assert result.exit_code == status, result.stderr
    return result


@pytest.mark.parametrize("target", ["keys.jsonl", "keys/", "."])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_stopped_export_leaves_nothing(
    cluster: Cluster, received_signals: list[int], target: str, number: signal.Signals
) -> None:
    cluster.on_row = lambda: os.kill(os.getpid(), number)
    run("export", target, status=128 + number)
    assert not os.listdir()
    os.kill(os.getpid(), number)
    assert received_signals == [number], "afterwards the signal does what it did before"


def test_an_export_continues_without_a_total(cluster: Cluster) -> None:
    cluster.total = None
    assert "2 keys" in run("export", "keys.jsonl").stdout


def test_a_stopped_import_reports_its_progress(cluster: Cluster, received_signals: list[int]) -> None:
    cluster.on_put = lambda: os.kill(os.getpid(), signal.SIGTERM)
    result = run("import", "-", "--json", stdin="key,value\na,1\n", status=128 + signal.SIGTERM)
    reply = json.loads(result.stdout)
    assert (reply["rows"], reply["written"], reply["error"]) == (1, 0, "interrupted")
    assert "--resume" in result.stderr
    assert not received_signals


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("SAP,1\nBMW,2\n", "use --header or --no-header"),
        ("", "the file is empty"),
        ("key,value\na\n", "1 invalid row"),
    ],
)
def test_json_output_is_printed_however_early_a_file_is_refused(cluster: Cluster, text: str, reason: str) -> None:
    Path("rows.csv").write_text(text)
    result = json.loads(run("import", "rows.csv", "--json", status=1).stdout)
    assert (result["file"], result["written"], result["revision"]) == ("rows.csv", 0, None)
    assert reason in result["error"]
    assert not cluster.written


@pytest.mark.usefixtures("cluster")
def test_json_output_is_printed_for_missing_input() -> None:
    assert "none.csv" in json.loads(run("import", "none.csv", "--json", status=1).stdout)["error"]
    Path("keys.csv").write_text("")
    result = json.loads(run("export", "keys.csv", "--json", status=1).stdout)
    assert (result["keys"], "--force" in result["error"]) == (None, True)


def break_off(cluster: Cluster) -> None:
    def fail() -> None:
        raise Unavailable("no quorum")

    Path("rows.csv").write_text("key,value\na,1\n")
    cluster.on_put = fail
    run("import", "rows.csv", status=1)
    cluster.on_put = lambda: None


def age_journals(tmp_path: Path, hours: int) -> None:
    then = clock.wall_ns() - hours * 3600 * clock.NS_PER_S
    for path in (tmp_path / "cache/vaultdb/imports").iterdir():
        os.utime(path, ns=(then, then))


def test_a_late_resume_does_not_overwrite_newer_values(cluster: Cluster, tmp_path: Path) -> None:
    break_off(cluster)
    age_journals(tmp_path, hours=25)
    for options in ([], ["--resume"]):
        errors = run("import", "rows.csv", *options, status=1).stderr
        assert "too old to resume" in errors
    assert not cluster.written
    run("import", "rows.csv", "--restart")
    assert len(cluster.written) == 1
    age_journals(tmp_path, hours=25)
    assert "0 rows" not in run("import", "rows.csv", "--resume").stdout
    assert len(cluster.written) == 1, "a complete one is complete for longer"


def test_an_early_resume_continues_the_import(cluster: Cluster) -> None:
    break_off(cluster)
    run("import", "rows.csv", "--resume")
    assert len(cluster.written) == 1


def test_resuming_an_unknown_import_writes_nothing(cluster: Cluster) -> None:
    Path("rows.csv").write_text("key,value\na,1\n")
    assert "omit --resume" in run("import", "rows.csv", "--resume", status=1).stderr
    assert not cluster.written


def test_without_a_cluster_an_import_ends_before_it_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    def unreachable(*_: object) -> None:
        raise Unavailable("no node is responding")

    monkeypatch.setattr(common, "open_store", unreachable)
    stdin = io.BytesIO(b"key,value\na,1\n")
    result = CliRunner().invoke(cli, ["import", "-"], input=stdin, obj=Setting())
    assert (result.exit_code, stdin.tell()) == (1, 0)
    assert "no node is responding" in result.stderr
    run("import", "-", "--check", stdin="key,value\na,1\n")


def test_an_export_reports_a_column_that_no_value_has(cluster: Cluster) -> None:
    cluster.value = b'{"price": 1}'
    result = run("export", "keys.csv", "--columns", "price,Size", "--one-way", "--key", "symbol")
    assert 'no value has a field "Size"' in result.stderr
    assert Path("keys.csv").read_text().splitlines() == ["symbol,price,Size", "a,1,", "b,1,"]


@pytest.mark.parametrize("target", ["keys.csv", "keys.jsonl", "keys/", "-"])
def test_a_full_disk_is_reported(
    cluster: Cluster, target: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))

    def fill() -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    cluster.on_row = fill
    place = tmp_path if target == "-" else tmp_path / "work"
    assert f"there is no space left in {place}" in run("export", target, status=1).stderr
    assert not os.listdir()
