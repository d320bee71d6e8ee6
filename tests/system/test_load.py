"""Tests of `vaultdb top` and of token limits, using a real node and the Python client."""

from __future__ import annotations

import json
import shlex
from typing import Any

import pytest

from bench.harness.cluster import LocalCluster
from tests.documentation.pages import blocks
from tests.patient import PatientCluster
from tests.processes import wait_until
from vaultdb import Client
from vaultdb.errors import Busy, VaultError
from vaultdb.net import tokens

pytestmark = [pytest.mark.system, pytest.mark.long]


def load_of(cluster: LocalCluster) -> dict[str, Any]:
    return cluster.request(0, "GET", "/load").json


def test_a_client_without_a_token_is_known_by_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: its HTTP and Redis protocol requests are attributed to the same client."""
    monkeypatch.setenv("VAULTDB_CLIENT_NAME", "price feed")
    with PatientCluster(1) as cluster, Client(f"127.0.0.1:{cluster.ports(0)['http']}") as client:

        def is_named() -> bool:
            for _ in range(100):
                client.get("prices/hot")
            load = load_of(cluster)
            first = load["clients"][0]
            return first["name"] == "price_feed" and first["connections"] >= 2 and bool(load["keys"])

        wait_until(is_named, "the client is named, with a connection to each port")
        assert "price_feed" in cluster.launch("top", "-n", "9").stdout


def test_a_flood_is_found_and_limited() -> None:
    cluster = PatientCluster(1)
    cluster.use_root_token(tokens.generate())
    with cluster:
        cluster.launch("role", "set", "trader", "--read", "", "--write", "")
        token = cluster.launch("token", "create", "desk7", "--role", "trader").stdout.strip()
        with Client(f"127.0.0.1:{cluster.ports(0)['http']}", token=token) as client, client.watch("quiet/") as changes:

            def is_named() -> bool:
                for _ in range(100):
                    client.get("prices/hot")
                load = load_of(cluster)
                return load["clients"][0]["token"] == "desk7" and [row["key"] for row in load["keys"]] == ["prices/hot"]

            wait_until(is_named, "the client and its key are named")
            (block,) = [block for block in blocks("docs/operating/load.md") if "token limit" in block.text]
            for line in block.text.replace(" --config production.toml", "").splitlines():
                printed = cluster.launch(*shlex.split(line)[1:]).stdout
            assert "5,000 reads/s, 100 writes/s, 20 connections on each node" in printed
            report = json.loads(cluster.launch("top", "--json").stdout)
            assert (report["nodes"], report["missing"], report["limits"][0]["writes"]) == (["node0"], {}, 100)
            assert "limits" in cluster.launch("token", "list").stdout
            assert cluster.launch("token", "limit", "desk7", is_checked=False).returncode == 2

            cluster.launch("token", "limit", "desk7", "--writes", "0")

            def is_refused() -> bool:
                with pytest.raises(VaultError) as raised:  # On a busy machine, the call may time out instead.
                    client.using(timeout_s=0.5).put("quiet/a", b"1")
                return raised.type is Busy and "limited to 0 writes" in str(raised.value)

            wait_until(is_refused, "the client raises Busy")
            assert cluster.request(0, "PUT", "/key/quiet/b", b"1").status == 200
            assert list(next(iter(changes)).changes) == ["quiet/b"], "the watch has continued"
