"""The status page takes the members from the log or, until the log has them, from the configuration."""

from __future__ import annotations

import asyncio
import json
from functools import partial
from pathlib import Path
from typing import Any

from vaultdb.api.gateway.readiness import Readiness
from vaultdb.api.model.results import ProcessStatuses
from vaultdb.api.status import report
from vaultdb.config import Config, NodeAddress

CONFIG = Config(
    nodes=tuple(
        NodeAddress(
            id=i, name=f"node{i}", host="127.0.0.1", http_port=11000 + i, peer_port=12000 + i, native_port=i + 1
        )
        for i in range(3)
    )
)


def row(member_id: int, name: str, host: str = "127.0.0.1") -> dict[str, Any]:
    ports = {"http_port": 11000 + member_id, "peer_port": 12000 + member_id, "native_port": 13000 + member_id}
    return {"id": member_id, "name": name, "host": host, **ports, "role": "voter"}


def compose(**consensus: Any) -> dict[str, Any]:
    return report.compose(CONFIG.node(0), ProcessStatuses(consensus, None), {}, {})


def test_members_come_from_the_log() -> None:
    """Promise: /status has the address of a leader that joined later, and does not list a removed node as a
    follower.
    """
    document = compose(leader=7, membership={"members": [row(0, "node0"), row(7, "new", "10.0.0.7"), row(2, "node2")]})
    assert document["leader"] == {"id": "new", "address": "10.0.0.7:12007", "http": "http://10.0.0.7:11007"}
    assert [follower["id"] for follower in document["followers"]] == ["node0", "node2"]


def test_an_ipv6_address_is_bracketed() -> None:
    document = compose(leader=7, membership={"members": [row(7, "new", "2001:db8::7")]})
    assert document["leader"] == {"id": "new", "address": "[2001:db8::7]:12007", "http": "http://[2001:db8::7]:11007"}


def test_members_come_from_the_configuration_until_the_log_has_them() -> None:
    for consensus in ({"leader": 1}, {"leader": 1, "membership": None}, {"leader": 1, "membership": {"members": []}}):
        document = compose(**consensus)
        assert document["leader"]["id"] == "node1"
        assert [follower["id"] for follower in document["followers"]] == ["node0", "node2"]


def test_a_forming_cluster_takes_addresses_from_the_configuration() -> None:
    """Promise: until the first leader has written the roster, addresses come from the configuration. A member that is
    not configured is omitted.
    """
    unknown = dict.fromkeys(("name", "host", "http_port", "peer_port", "native_port"))
    document = compose(leader=1, membership={"members": [{"id": i, **unknown} for i in (0, 1, 9)]})
    assert document["leader"]["http"] == "http://127.0.0.1:11001"
    assert [follower["id"] for follower in document["followers"]] == ["node0"]


def test_a_leader_that_is_not_a_known_member_is_null() -> None:
    assert compose(leader=9)["leader"] is None
    assert compose(leader=-1)["leader_id"] is None


def test_a_node_that_has_lost_data_reports_only_that(tmp_path: Path) -> None:
    """Planted bug: the reason is "the consensus process does not answer", which is true but unhelpful."""
    record = tmp_path / "supervisor.json"
    readiness = Readiness(asyncio.Future, lambda: 0)
    readiness.rebuild = partial(report.rebuild_state, record)
    for rows, expected in (
        ([], "this node has just started"),
        ([{"name": "rebuild", "last_words": None}], "this node has lost data and is being rebuilt"),
        (
            [{"name": "rebuild", "last_words": "node3 is down"}],
            "this node has lost data and is not being rebuilt automatically: node3 is down",
        ),
    ):
        record.write_text(json.dumps({"processes": rows}))
        unready = readiness.not_ready()
        assert unready is not None
        assert unready.reason == expected
