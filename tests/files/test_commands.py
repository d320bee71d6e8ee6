"""`vaultdb import` and `vaultdb export` on a running node."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster
from vaultdb.files.importer import GROUP_RECORDS

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1) as one:
        yield one


class Commands:
    """Runs `vaultdb` commands as subprocesses in a separate working directory."""

    def __init__(self, cluster: LocalCluster, place: Path) -> None:
        self.cluster, self.place = cluster, place

    def begin(self, *arguments: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            self.cluster.command(*arguments),
            cwd=self.place, env={**os.environ, "XDG_CACHE_HOME": str(self.place / "cache"), "COLUMNS": "200"},
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        )  # fmt: skip

    def run(self, *arguments: str, stdin: bytes = b"", status: int = 0) -> tuple[str, str]:
        process = self.begin(*arguments)
        output, errors = process.communicate(stdin, timeout=90)
        assert process.returncode == status, errors.decode()
        assert b"Traceback" not in errors
        return output.decode(), errors.decode()

    def count(self, prefix: str) -> int:
        return int(self.cluster.request(0, "GET", f"/keys?prefix={prefix}&count=true").json["count"])


@pytest.fixture
def commands(cluster: LocalCluster, tmp_path: Path) -> Commands:
    return Commands(cluster, tmp_path)


def test_a_spreadsheet_is_imported_and_exported(commands: Commands) -> None:
    sheet = "symbol;price;note\r\nMünchen;100,50;=1+1\r\nBonn;7,00;007\r\n".encode("cp1252")
    (commands.place / "sheet.csv").write_bytes(sheet)
    output, errors = commands.run("import", "sheet.csv", "--header", "--prefix", "sheet/")
    assert "2 rows written" in output
    assert 'windows-1252 (a guess from "München"), separated by semicolons, with a header; key: symbol' in errors
    assert json.loads(commands.cluster.get(0, "sheet/Bonn") or "") == {"price": "7,00", "note": "007"}
    commands.run("export", "out.csv", "--prefix", "sheet/", "--strip-prefix", "--columns", "price,note")
    text = (commands.place / "out.csv").read_text()
    assert text.splitlines() == ["'key,'price,'note", 'Bonn,"7,00",007', 'München,"100,50",\'=1+1']
    result = json.loads(commands.run("import", "out.csv", "--prefix", "again/", "--json")[0])
    assert (result["rows"], result["written"], result["values"]) == (2, 2, ["price", "note"])
    assert json.loads(commands.cluster.get(0, "again/Bonn") or "")["note"] == "007"


@pytest.mark.parametrize("way", ["option", "variable"])
def test_nodes_can_be_specified_without_a_configuration(
    commands: Commands, way: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: only the configuration file is used, so `put` and `import` in the same shell reach different
    clusters.
    """
    address = f"127.0.0.1:{commands.cluster.ports(0)['http']}"
    if way == "variable":
        monkeypatch.setenv("VAULTDB_NODES", address)
    named = ["--nodes", address] if way == "option" else []
    monkeypatch.setattr(commands.cluster, "command", lambda *words: [sys.executable, "-m", "vaultdb.cli", *words])
    monkeypatch.setenv("PYTHONPATH", os.getcwd())
    prefix = f"named/{way}/"
    output, _ = commands.run("import", "-", "--prefix", prefix, *named, stdin=b"key,value\na,1\n")
    assert "1 row written, up to revision" in output
    assert commands.cluster.get(0, f"{prefix}a") == "1"
    exported, _ = commands.run("export", "-", "--format", "csv", "--prefix", prefix, *named)
    assert exported.splitlines() == ["key,value", f"{prefix}a,1"]
    again, _ = commands.run("import", "-", "--prefix", prefix, "--resume", *named, stdin=b"key,value\na,1\n")
    assert again == "-: there was nothing to write, because an earlier import has written all rows.\n"


def test_nothing_is_written_until_the_whole_file_is_validated(commands: Commands) -> None:
    text = b"key,value\nbad/a,1\nbad/b\nbad/c,3\n"
    _, errors = commands.run("import", "-", stdin=text, status=1)
    assert "-, line 3: 1 column instead of 2" in errors
    assert "nothing was written" in errors
    result = json.loads(commands.run("import", "-", "--json", stdin=text, status=1)[0])
    assert result["faults"] == [{"line": 3, "reason": "1 column instead of 2"}]
    assert commands.count("bad/") == 0
    assert "2 rows written" in commands.run("import", "-", "--skip-bad", stdin=text)[0]
    assert commands.count("bad/") == 2
    commands.run("import", "-", "--delimiter", "ab", status=2)
    twice = b"key,value\nbad/a,8\nbad/a,9\n"
    assert "--last-wins" in commands.run("import", "-", "--skip-bad", stdin=twice, status=1)[1]
    assert commands.cluster.get(0, "bad/a") == "1"
    commands.run("import", "-", "--last-wins", stdin=twice)
    assert commands.cluster.get(0, "bad/a") == "9"


def test_the_first_advice_keeps_all_rows(commands: Commands) -> None:
    trades = b"side,id\nBUY,1\nBUY,2\nBUY,3\n"
    _, errors = commands.run("import", "-", "--header", "--check", stdin=trades, status=1)
    assert errors.index("--key") < errors.index("--last-wins would discard 2 of 3 rows")
    _, errors = commands.run("import", "-", "--check", stdin=b'{"limit/A": "1", "limit/B": "2"}', status=1)
    assert "jq -c 'to_entries[]'" in errors
    assert "--skip-bad" not in errors


def test_binary_data_round_trips_as_json_lines_and_as_files(commands: Commands) -> None:
    commands.cluster.request(0, "PUT", "/key/raw/a", b"\xff\x00")
    commands.cluster.request(0, "PUT", "/key/raw/b", "é".encode())
    _, errors = commands.run("export", "raw.csv", "--prefix", "raw/", status=1)
    assert 'raw.csv: the value of "raw/a" is not text' in errors
    lines, _ = commands.run("export", "-", "--prefix", "raw/")
    assert [json.loads(line) for line in lines.splitlines()] == [
        {"key": "raw/a", "value_base64": "/wA="},
        {"key": "raw/b", "value": "é"},
    ]
    commands.run("export", "files/", "--prefix", "raw/", "--strip-prefix")
    commands.run("import", "files", "--prefix", "copy/")
    assert (commands.place / "files" / "a").read_bytes() == b"\xff\x00"
    assert commands.cluster.request(
        0, "GET", "/key/copy/a", headers={"Accept": "application/octet-stream"}
    ).body == b"\xff\x00"  # fmt: skip
    assert sorted(path.name for path in commands.place.iterdir()) == ["cache", "files"]


def test_an_interrupted_import_resumes_and_writes_nothing_twice(commands: Commands) -> None:
    groups = 100
    rows = [f"many/{number},{number}\n" for number in range(groups * GROUP_RECORDS)]
    (commands.place / "many.csv").write_text("key,value\n" + "".join(rows))
    before = commands.cluster.request(0, "GET", "/keys?prefix=&count=true").json["revision"]
    process = commands.begin("import", "many.csv")
    assert process.stderr is not None
    for line in process.stderr:
        if line.startswith(b"import: 10 %"):
            process.send_signal(signal.SIGINT)
            break
    rest = process.stderr.read().decode()
    assert process.wait() == 130
    assert "of 100,000 rows written. To continue, run the same command with --resume" in rest
    assert 0 < commands.count("many/") < len(rows)
    assert "--resume" in commands.run("import", "many.csv", status=1)[1]
    output, _ = commands.run("import", "many.csv", "--resume")
    assert output == f"many.csv: 100,000 rows written, up to revision {before + groups}.\n"
    assert commands.count("many/") == len(rows)
    commands.run("import", "many.csv", "--resume")
    assert commands.cluster.request(0, "GET", "/keys?prefix=&count=true").json["revision"] == before + groups


def test_checking_a_file_needs_no_cluster() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "vaultdb.cli", "import", "-", "--check"],
        input=b"key,value\na,1\n", capture_output=True,
    )  # fmt: skip
    assert done.stdout.endswith(b"-: 1 row can be written. Nothing was written yet.\n")
