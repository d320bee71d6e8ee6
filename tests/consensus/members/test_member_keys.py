"""Tests of which public keys are accepted: those in the membership, supplemented by those in the peers file."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.consensus.peers.test_peer_keys import configured
from vaultdb.cluster.provisioning import credentials
from vaultdb.config import Config
from vaultdb.consensus.members import changes
from vaultdb.consensus.members.key_exchange import KeyExchange
from vaultdb.consensus.peers import roster as rosters
from vaultdb.consensus.peers.format import PeerItem, PublicKeys
from vaultdb.consensus.peers.keys import PeerKeys, encode_key, read_keys
from vaultdb.consensus.peers.roster import Roster, member_of
from vaultdb.errors import BadRequest, ConfigInvalid
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import NodeId
from vaultdb.versions import FIRST, NEWEST

NODES = Membership((0, 1))
ADDRESS = {"name": "node2", "host": "127.0.0.1", "http_port": 1, "peer_port": 2, "native_port": 3}


def key(number: int) -> str:
    return encode_key(bytes([number]) * 32)


def raw(number: int) -> bytes:
    return bytes([number]) * 32


@pytest.fixture
def config(tmp_path: Path) -> Config:
    config = configured(tmp_path)
    credentials.generate(config)
    return config


@pytest.fixture
def roster(config: Config) -> Roster:
    """Return a roster that has no keys yet."""
    return Roster("ab", 2, {address.id: member_of(address) for address in config.nodes}, (), NEWEST)


def test_the_leader_records_announced_keys_and_retires_replaced_ones(config: Config, roster: Roster) -> None:
    """Planted bug: the old key remains valid."""

    def with_keys(before: Roster, *keys: int) -> Roster:
        return rosters.reconciled(before, NODES, config.nodes, {}, "", keys={1: [key(one) for one in keys]})

    first = with_keys(roster, 1)
    both = with_keys(first, 1, 2)
    second = with_keys(both, 2)
    assert [one.members[1].keys for one in (first, both, second)] == [(key(1),), (key(1), key(2)), (key(2),)]
    assert [rosters.is_retired(one, key(1)) for one in (first, both, second)] == [False, False, True]
    assert with_keys(second, 1) == second, "a key that gave way does not come back"
    assert with_keys(second, 2) == second
    assert rosters.parse(rosters.render(both)) == both
    older = with_keys(roster._replace(versions=FIRST), 1)
    assert older.members[1].keys == (), "a program of the release before could not read them"


def test_a_key_that_several_nodes_share_outlives_one_of_them(roster: Roster) -> None:
    for node in (0, 1):
        roster = rosters.with_keys(roster, node, [key(1)])
    assert not rosters.is_retired(rosters.without_member(roster, 1), key(1))


def test_a_removed_node_is_rejected_even_if_in_the_peers_file(config: Config, roster: Roster) -> None:
    """Planted bug: the removed node's line in the peers file is still accepted."""
    keys = PeerKeys(config.node(0))
    own, other = read_keys(Path(config.security.peers_file)).values()
    whole = rosters.with_keys(roster, 1, map(encode_key, other))
    keys.membership_changed(5, whole)
    assert keys.owner(other[0]) == "node1"
    removed = rosters.without_member(whole, 1)
    keys.membership_changed(6, removed, whole)
    assert keys.owner(other[0]) == "node1", "its removal is not committed"
    keys.membership_changed(6, removed)
    assert keys.owner(other[0]) is None
    assert keys.owner(own[0]) == "node0"


def test_a_new_member_is_accepted_without_a_line_in_the_peers_file(config: Config, roster: Roster) -> None:
    keys = PeerKeys(config.node(0))
    added = changes.plan([{"change": "add", **ADDRESS, "public_key": key(7)}], NODES, roster).roster
    assert keys.owner(raw(7)) is None
    keys.membership_changed(5, added)
    assert keys.owner(raw(7)) == "node2"
    assert [curve.server for curve in keys.curves_for(2)] == [raw(7)]
    with pytest.raises(BadRequest, match="public_key must be 32 bytes"):
        changes.plan([{"change": "add", **ADDRESS, "public_key": "short"}], NODES, roster)


def test_re_adding_a_node_reinstates_its_old_key(roster: Roster) -> None:
    """The key is either given in the request or read from the leader's peers file."""
    gone = rosters.without_member(rosters.with_keys(roster, 1, [key(1)]), 1)
    again = {"change": "add", **ADDRESS, "name": "node1"}
    membership = Membership((0,))
    assert rosters.is_retired(changes.plan([again], membership, gone).roster, key(1))
    from_request = changes.plan([{**again, "public_key": key(1)}], membership, gone).roster
    assert not rosters.is_retired(from_request, key(1))
    from_file = changes.plan([again], membership, gone, keys_of=lambda name: [key(1)] if name == "node1" else []).roster
    assert not rosters.is_retired(from_file, key(1))


@dataclass
class FakePeers:
    """A fake of the peer connections, with only what KeyExchange needs."""

    connected: set[NodeId] = field(default_factory=lambda: {1})
    sent: list[PeerItem] = field(default_factory=list)

    def send(self, _: NodeId, item: PeerItem) -> None:
        self.sent.append(item)


def test_a_node_whose_log_lags_behind_learns_of_newer_members(config: Config, roster: Roster) -> None:
    """Otherwise, it could reject a new leader's key and never catch up. Planted bug: no node sends it the new keys."""
    ahead, behind = (PeerKeys(config.node(node)) for node in range(2))
    peers = FakePeers()
    exchange = KeyExchange(0, peers, ahead)  # type: ignore[arg-type]
    newer = changes.plan([{"change": "add", **ADDRESS, "public_key": key(7)}], NODES, roster).roster
    exchange.membership_changed(9, newer, None)
    (result,) = peers.sent
    assert isinstance(result, PublicKeys)
    learner = KeyExchange(1, FakePeers(set()), behind)  # type: ignore[arg-type]
    learner.membership_changed(3, roster, None)
    assert behind.owner(raw(7)) is None
    learner.on_public_keys(0, result, is_member=True)
    assert behind.owner(raw(7)) is not None
    assert learner.announced[0] == [*ahead.local_keys]
    learner.membership_changed(10, roster, None)
    assert behind.owner(raw(7)) is None, "its own log has come further"


def test_keys_announced_before_a_membership_change_are_ignored(config: Config, roster: Roster) -> None:
    """Planted bug: a leader that was partitioned in the meantime retires the key that a member is about to use."""
    exchange = KeyExchange(0, FakePeers(), PeerKeys(config.node(0)))  # type: ignore[arg-type]
    exchange.membership_changed(3, roster, None)
    exchange.on_public_keys(1, PublicKeys(3, [(1, key(1))]), is_member=True)
    assert exchange.announced[1] == [key(1)]
    exchange.membership_changed(4, rosters.with_keys(roster, 1, [key(1), key(2)]), None)
    assert 1 not in exchange.announced
    exchange.on_public_keys(1, PublicKeys(4, [(1, key(1)), (1, key(2))]), is_member=True)
    assert exchange.announced[1] == [key(1), key(2)]


def test_a_new_key_in_the_file_is_announced_before_it_is_used(config: Config, roster: Roster) -> None:
    peers, keys = FakePeers(), PeerKeys(config.node(0))
    exchange = KeyExchange(0, peers, keys)  # type: ignore[arg-type]
    exchange.membership_changed(3, roster, None)
    before = keys.listener_curve
    credentials.generate(config, ["node0"])
    exchange.reload()
    new = encode_key(read_keys(Path(config.security.peers_file))["node0"][-1])
    assert keys.listener_curve == before
    assert peers.sent[-1] == PublicKeys(3, [(0, encode_key(before.public)), (0, new)])


def test_a_joining_node_generates_its_keys_and_learns_the_peers_keys(tmp_path: Path) -> None:
    config = configured(tmp_path)
    with pytest.raises(ConfigInvalid, match="public keys of the other nodes; copy the file from another node"):
        credentials.prepare_joining_node(config, "node1", [{"name": "node0", "public_keys": []}])
    own = credentials.prepare_joining_node(config, "node1", [{"name": "node0", "public_keys": [key(1)]}])
    assert credentials.prepare_joining_node(config, "node1", [{"name": "node1", "public_keys": [own]}]) == own
    assert {name: [*map(encode_key, keys)] for name, keys in read_keys(tmp_path / "peers").items()} == {
        "node0": [key(1)],
        "node1": [own],
    }
    assert encode_key(PeerKeys(config.node(1)).listener_curve.public) == own
