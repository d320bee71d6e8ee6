"""A node waits for names and addresses that are not available yet, and rejects an address that peers cannot reach."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping

import pytest
from structlog.testing import capture_logs

from vaultdb.config import Config, NodeAddress, NodeConfig
from vaultdb.errors import ConfigInvalid
from vaultdb.net import listen_address
from vaultdb.runtime.supervisor_link import SupervisorLink

ELSEWHERE = "192.0.2.1"


class Dns:
    """A fake resolver that returns each name's results in turn, and then repeats the last one."""

    def __init__(self, answers: Mapping[str, list[list[str]]]) -> None:
        self._answers = {host: list(found) for host, found in answers.items()}

    def resolve(self, host: str) -> list[str]:
        answers = self._answers[host]
        found = answers.pop(0) if len(answers) > 1 else answers[0]
        if not found:
            raise OSError(0, "no DNS server answers")
        return found


def node(*hosts: str, listen: str | None = None) -> NodeConfig:
    members = tuple(NodeAddress(i, f"node{i}", host, 1 + 3 * i, 2 + 3 * i, 3 + 3 * i) for i, host in enumerate(hosts))
    return Config(members, listen={"node0": listen} if listen else {}).node(0)


@pytest.fixture
def supervision(monkeypatch: pytest.MonkeyPatch) -> Iterator[SupervisorLink]:
    monkeypatch.setattr(listen_address, "_RETRY_S", 0)
    with open(os.devnull, "wb", buffering=0) as beats:
        yield SupervisorLink(beats.fileno(), os.getppid())


def test_startup_waits_for_a_name_or_address_to_become_available(supervision: SupervisorLink) -> None:
    """Each reason is logged once. Planted bug: every error is reported as a port in use."""
    dns = Dns({"vault0": [[], [], [ELSEWHERE], [ELSEWHERE, "127.0.0.1"]]})
    with capture_logs() as lines:
        assert listen_address.addresses(node("vault0"), supervision, dns.resolve) == ["127.0.0.1"]
    assert [line["why"] for line in lines] == [
        "no DNS server answers",
        f"{ELSEWHERE} is not an address of this machine",
    ]


def test_waiting_for_an_address_can_be_interrupted(supervision: SupervisorLink) -> None:
    def resolve(_host: str) -> list[str]:
        supervision.stopping = True
        raise OSError(0, "no DNS server answers")

    assert listen_address.addresses(node("vault0"), supervision, resolve) == []


@pytest.mark.parametrize("other", [[ELSEWHERE], []], ids=["elsewhere", "in no file of this machine"])
def test_a_node_that_others_could_not_reach_is_refused(supervision: SupervisorLink, other: list[str]) -> None:
    """Debian's /etc/hosts maps the machine's own name to 127.0.1.1."""
    dns = Dns({"vault0": [["127.0.1.1"]], "vault1": [other]})
    with pytest.raises(ConfigInvalid, match=r"vault0 resolves to 127\.0\.1\.1 .* node1 cannot reach; set `listen`"):
        listen_address.addresses(node("vault0", "vault1"), supervision, dns.resolve)
    assert listen_address.addresses(node("vault0", "vault1", listen="0.0.0.0"), supervision, dns.resolve) == ["0.0.0.0"]


@pytest.mark.parametrize("others", [("vault0",), ("127.0.0.1",), ("vault1",), ()])
def test_nodes_of_one_machine_may_listen_on_loopback(supervision: SupervisorLink, others: tuple[str, ...]) -> None:
    dns = Dns({"vault0": [["127.0.1.1"]], "vault1": [["127.0.0.1"]]})
    assert listen_address.addresses(node("vault0", *others), supervision, dns.resolve) == ["127.0.1.1"]
