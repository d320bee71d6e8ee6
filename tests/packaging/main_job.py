"""The everyday uses of a cluster, for tests that run them in unusual environments."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

CLIENT = """
import asyncio
from vaultdb import AsyncClient, Client
from vaultdb.client import MSGPACK, Key

with Client(address) as vault, Client(address, codec=MSGPACK) as packed:
    revision = vault.put("client/a", b"1")
    assert vault.increment("client/a", 2) == 3
    assert vault.get("client/a") == b"3"
    assert [item.key for item in vault.scan("client/")] == ["client/a"]
    with vault.watch("client/", from_revision=revision) as watch:
        assert next(iter(watch)).revision == revision
    with vault.lock("client-lock"):
        packed.put("client/packed", {"price": 100.5})
    assert packed.get("client/packed") == {"price": 100.5}

async def main():
    async with AsyncClient(address) as vault:
        await asyncio.gather(*(vault.increment("client/a") for _ in range(7)))
        assert await vault.get("client/a") == b"10"

asyncio.run(main())
"""
"""A program that needs the variable `address`."""


def use_data_commands(vaultdb: Callable[..., str], directory: Path) -> None:
    """`vaultdb` runs a command in `directory`, checks that it succeeds, and returns its output."""
    revision = vaultdb("put", "cli/a", "1").split()[-1]
    assert vaultdb("incr", "cli/a", "-3").strip() == "-2"
    assert vaultdb("get", "cli/a").strip() == "-2"
    vaultdb("txn", "if exists cli/a", "put cli/b two")
    assert "two" in vaultdb("scan", "cli/")
    assert "-2" in vaultdb("history", "cli/a")
    assert "cli/b" in vaultdb("diff", "--from", revision)
    vaultdb("export", "keys.csv", "--prefix", "cli/")
    vaultdb("del", "cli/a", "cli/b")
    vaultdb("import", "keys.csv")
    assert vaultdb("get", "cli/b").strip() == "two"
    assert "node0" in vaultdb("members")
    assert "node0" in vaultdb("status")
    vaultdb("backup", "copy")
    assert any((directory / "copy").iterdir())
