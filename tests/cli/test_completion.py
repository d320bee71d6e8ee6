"""Shell completion of commands, options and keys, using the script from `vaultdb completion`."""

from __future__ import annotations

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.data.test_commands import output_of
from vaultdb import Client

pytestmark = pytest.mark.system


@pytest.fixture
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Put a `vaultdb` executable on the PATH."""
    path = tmp_path / "vaultdb"
    path.write_text(
        f"#!{sys.executable}\nimport os, sys\nsys.path.insert(0, {str(Path.cwd())!r})\n"
        "from vaultdb.cli import completion, main\n"
        "completion._TIMEOUT_S = float(os.environ.get('COMPLETION_TIMEOUT_S', completion._TIMEOUT_S))\n"
        "main()\n"
    )
    path.chmod(0o755)
    monkeypatch.setenv("COMPLETION_TIMEOUT_S", "60")  # A busy machine may need more than the usual second.
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")


def completed(*words: str) -> list[str]:
    """Return the completions that bash offers for the last word."""
    script = (
        f'eval "$(vaultdb completion bash)"; COMP_WORDS=({shlex.join(words)}); COMP_CWORD={len(words) - 1}\n'
        '_vaultdb_completion vaultdb; printf "%s\\n" "${COMPREPLY[@]}"'
    )
    done = subprocess.run(["bash", "--norc", "-c", script], capture_output=True, text=True, check=True)
    assert done.stderr == ""
    return done.stdout.split()


@pytest.mark.long
@pytest.mark.usefixtures("program")
def test_bash_completes_commands_options_and_keys(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with Client(address) as client:
        client.put_many({"price/AAPL": b"", "price/MSFT": b"", "price/two words": b"", "order": b""})
    assert completed("vaultdb", "sc") == ["scan"]
    assert completed("vaultdb", "config", "i") == ["init"]
    assert completed("vaultdb", "scan", "--rev") == ["--reverse"]
    assert completed("vaultdb", "get", "--nodes", address, "pri") == ["price/AAPL", "price/MSFT"]
    monkeypatch.setenv("VAULTDB_NODES", address)
    assert completed("vaultdb", "put", "order") == ["order"]
    assert completed("vaultdb", "put", "order", "") == []
    monkeypatch.setenv("VAULTDB_NODES", "127.0.0.1:1")
    monkeypatch.delenv("COMPLETION_TIMEOUT_S")
    assert completed("vaultdb", "get", "pri") == [], "and no word about it"


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_each_shell_has_its_script(shell: str) -> None:
    assert f"_VAULTDB_COMPLETE={shell}_complete" in output_of("completion", shell)
