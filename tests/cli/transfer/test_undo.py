"""`export --archive`, `revert --archive`, and reverts that take several steps."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.ports import free_ports
from tests.cli.data.test_commands import run
from tests.client.test_changes import node, push_out_of_history, vault
from tests.maintenance.archives import START_MS, ArchivedCluster
from vaultdb import Client, limits
from vaultdb.cli.connection import EXIT_NO
from vaultdb.errors import TooLarge, Unavailable
from vaultdb.kv import commands
from vaultdb.maintenance.archive import undo

__all__ = ["node", "vault"]

INITIAL = {"r/deleted": b"1", "r/kept": b"1", "r/overwritten": b"1", "r/secret": b"password"}


class ArchivedVault:
    """Applies each write to both the cluster and its archive."""

    def __init__(self, client: Client[bytes], archived: ArchivedCluster, archive: Path) -> None:
        self.client, self.archived, self.archive = client, archived, str(archive)

    def put(self, values: dict[str, bytes]) -> None:
        pairs = [(key.encode(), value) for key, value in values.items()]
        assert self.client.put_many(values) == self.archived.write(commands.put(pairs))

    def delete(self, key: str) -> None:
        self.client.delete(key)
        self.archived.write(commands.delete([key.encode()]))

    def purge(self, key: str, *, is_archived: bool = True) -> None:
        self.client.purge(key)
        if is_archived:
            self.archived.write((commands.PUT, [limits.PURGE_KEY, key.encode()]))

    def export(self, *arguments: str) -> tuple[dict[str, bytes], str]:
        done = run("export", "-", "--prefix", "r/", "--archive", self.archive, *arguments)
        assert done.exit_code == 0, done.output
        return {row["key"]: row["value"].encode() for row in map(json.loads, done.stdout.splitlines())}, done.stderr


@pytest.fixture
def archived_vault(vault: Client[bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ArchivedVault]:
    """A cluster and an archive whose keys under "r/" had the values INITIAL at revision 1, and have changed since."""
    monkeypatch.setattr(undo, "_CATCH_UP_MS", 0)
    with ArchivedCluster.writing(tmp_path / "archive") as archived:
        desk = ArchivedVault(vault, archived, tmp_path / "archive")
        desk.put({**INITIAL, "other": b"1"})
        desk.put({"r/created": b"2", "r/overwritten": b"2", "r/secret": b"2", "r/z": b"2", "other": b"2"})
        desk.delete("r/deleted")
        yield desk


def test_an_archive_undoes_what_the_history_no_longer_has(archived_vault: ArchivedVault) -> None:
    push_out_of_history(archived_vault.client)
    assert "no longer kept" in run("revert", "r/", "--to", "1", "--yes").stderr
    assert archived_vault.export("--at", "1")[0] == INITIAL
    assert archived_vault.export()[0] == archived_vault.client.snapshot("r/").values
    assert run("revert", "r/", "--to", "1", "--archive", archived_vault.archive, "--yes").exit_code == 0
    assert archived_vault.client.snapshot().values == {**INITIAL, "other": b""}


@pytest.mark.parametrize("is_archived", [True, False], ids=["in the archive", "only in the cluster"])
def test_a_purged_value_does_not_come_back(archived_vault: ArchivedVault, is_archived: bool) -> None:
    for key in ("r/secret", "r/kept"):
        archived_vault.purge(key, is_archived=is_archived)
    archived_vault.archived.base()
    exported, warnings = archived_vault.export("--at", "1")
    assert exported == {key: value for key, value in INITIAL.items() if key != "r/secret"}
    assert ("'r/secret' was purged" in warnings, "checked for purges separately" in warnings) == (True, not is_archived)
    done = run("revert", "r/", "--to", "1", "--archive", archived_vault.archive, "--yes")
    assert "password" not in done.output
    assert archived_vault.client.snapshot("r/").values == {**INITIAL, "r/secret": b"2"}


def test_an_export_needs_no_cluster_and_an_earlier_purge_hides_nothing(archived_vault: ArchivedVault) -> None:
    archived_vault.purge("r/secret")
    archived_vault.delete("r/secret")
    nowhere = ("--nodes", f"127.0.0.1:{free_ports(1)}")
    assert archived_vault.export("--at", "4", *nowhere)[0]["r/secret"] == b"2"
    assert "r/secret" not in archived_vault.export("--at", "1", *nowhere)[0]


def test_an_export_does_not_ignore_a_running_node_that_gives_no_answer(
    archived_vault: ArchivedVault, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise Unavailable("this node is cut off")

    monkeypatch.setattr("vaultdb.client.admin.ClusterAdmin.members", refuse)
    with socket.create_server(("127.0.0.1", 0)) as server:
        done = run(
            "export", "-", "--archive", archived_vault.archive, "--nodes", f"127.0.0.1:{server.getsockname()[1]}"
        )
    assert (done.exit_code, done.stdout, "stop the cluster" in done.stderr) == (1, "", True)


def test_a_clock_step_does_not_hide_the_purge_of_a_restored_cluster(archived_vault: ArchivedVault) -> None:
    archived_vault.archived.behind_ms += 3_600_000
    archived_vault.archived.write()
    with ArchivedCluster.writing(Path(archived_vault.archive), START_MS + 60_000, revision=1_000) as restored:
        restored.write((commands.PUT, [limits.PURGE_KEY, b"r/secret"]))
    assert "r/secret" not in archived_vault.export("--at", "1")[0]


def test_a_trial_restore_does_not_hide_a_purge(archived_vault: ArchivedVault) -> None:
    archived_vault.purge("r/secret")
    with ArchivedCluster.writing(Path(archived_vault.archive), START_MS + 60_000) as trial:
        trial.write(commands.put([(b"r/secret", b"password")]))
    assert "r/secret" not in archived_vault.export("--at", "1", "--timeline", archived_vault.archived.timeline.name)[0]


def test_a_revert_from_an_archive_does_not_silently_drop_a_ttl(archived_vault: ArchivedVault) -> None:
    revision = archived_vault.archived.write(commands.put([(b"r/lock", b"1")], ttl_ms=60_000))
    arguments = ("revert", "r/", "--to", str(revision), "--archive", archived_vault.archive, "--yes")
    assert "'r/lock' had a ttl" in run(*arguments).stderr
    archived_vault.client.put("r/lock", b"2", ttl_s=600)
    assert "'r/lock', because that would remove its TTL" in run(*arguments).stderr
    assert archived_vault.client.get("r/lock") == b"2"


def test_a_large_revert_warns_and_can_be_resumed(vault: Client[bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    then = {f"r/{number}": b"1" for number in range(5)}
    start_revision = vault.put_many(then)
    vault.put_many(dict.fromkeys(then, b"2"))
    monkeypatch.setattr(limits, "COMMAND_OPERATIONS_MAX", 4)
    with pytest.raises(TooLarge, match="steps"):
        vault.revert("r/", to=start_revision)
    monkeypatch.setattr("vaultdb.cli.data.history.is_interactive", lambda: True)
    monkeypatch.setattr("vaultdb.cli.data.history.click.confirm", lambda *_, **__: vault.put("r/2", b"3"))
    done = run("revert", "r/", "--to", str(start_revision))
    assert (done.exit_code, "not atomic" in done.stderr, "after 2 of 5 keys" in done.stderr) == (EXIT_NO, True, True)
    assert list(vault.snapshot("r/").values.values()) == [b"1", b"1", b"3", b"2", b"2"]
    assert run("revert", "r/", "--to", str(start_revision), "--yes").exit_code == 0
    assert vault.snapshot("r/").values == then


def test_large_values_are_reverted_in_steps_too(vault: Client[bytes]) -> None:
    vault.set_retention("r/")
    keys = [f"r/{number}" for number in range(5)]
    for key in keys:
        start_revision = vault.put(key, b"x" * limits.VALUE_BYTES_MAX)
    vault.put_many(dict.fromkeys(keys, b""))
    steps = vault.preview_revert("r/", to=start_revision).steps()
    assert [[one.key for one in step.differences] for step in steps] == [[key] for key in keys]
