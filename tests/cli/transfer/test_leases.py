"""An export never turns a key with a lease into a permanent one without a warning."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cli.data.test_commands import run
from tests.cli.transfer.test_strings import node
from tests.model.node import HOST, ListeningNode
from vaultdb import Client

__all__ = ["node"]

LEASED = {"a/binary": b"\xff\x00", "a/empty": b"", "a/hash": b'{"f":"1"}', "a/text": b"owner"}


@pytest.mark.parametrize("options", ["copy.jsonl", "copy.csv --base64", "copy.jsonl --ttls"])
def test_keys_with_a_lease_are_counted_and_left_out_with_ttls(
    options: str, node: ListeningNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    with Client(f"{HOST}:{node.http_port}") as client:
        client.put("a/plain", b"1")
        with client.lease(3600) as lease:
            for key, value in LEASED.items():
                client.put(key, value, lease=lease)
            exported = run("export", *options.split(), "--prefix", "a/")
        assert (exported.exit_code, "4 keys with a lease" in exported.stderr) == (0, True), exported.output
        assert run("import", options.split()[0], "--prefix", "copy/").exit_code == 0
        copied = {entry.key.removeprefix("copy/"): entry.value for entry in client.scan("copy/")}
    assert copied == {"a/plain": b"1"} | ({} if "--ttls" in options else LEASED)
    assert "lease" not in run("export", "-").stderr
