"""Tests of which peers a node connects to: members, nodes it does not know yet, and nodes that it must notify."""

from __future__ import annotations

from pathlib import Path

from tests.consensus.cluster import address, config
from vaultdb.config import Config
from vaultdb.consensus.peers.addresses import NON_MEMBERS_MAX, AddressBook, PeerAddress
from vaultdb.consensus.peers.roster import UNFORMED, Roster, RosterMember
from vaultdb.raft.membership import NOBODY_YET, Membership

ELSEWHERE = PeerAddress("elsewhere", 9)
FOUR = RosterMember("node4", "roster", 1, 2, 3)
ROSTER = Roster("ab", 5, {1: RosterMember("node1", "roster", 1, 2, 3), 4: FOUR}, ())


def test_the_local_configuration_is_tried_before_the_roster(tmp_path: Path) -> None:
    book = AddressBook(config(3, tmp_path).node(0))
    book.membership_changed(Membership((0, 1, 2), learners=(4,)), ROSTER, ())
    both = (PeerAddress("127.0.0.1", 2001), PeerAddress("roster", 2))
    assert book.all == {1: both, 2: (PeerAddress("127.0.0.1", 2002),), 4: (PeerAddress("roster", 2),)}
    assert book.ambiguous == [1]


def test_a_node_awaiting_its_membership_connects_to_its_initial_peers(tmp_path: Path) -> None:
    whole = Config(nodes=(address(0), address(1), address(4)), data_dir=str(tmp_path))
    book = AddressBook(whole.node(4, joins=True))
    book.membership_changed(NOBODY_YET, UNFORMED, ())
    assert sorted(book.all) == [0, 1]


def test_a_joined_node_tries_the_roster_before_its_join_addresses(tmp_path: Path) -> None:
    whole = Config(nodes=(address(0), address(1), address(4)), data_dir=str(tmp_path))
    book = AddressBook(whole.node(4, joins=True))
    book.membership_changed(Membership((0, 1), learners=(4,)), ROSTER, ())
    assert book.all == {
        0: (PeerAddress("127.0.0.1", 2000),),
        1: (PeerAddress("roster", 2), PeerAddress("127.0.0.1", 2001)),
    }


def test_an_unknown_leader_is_answered_at_its_announced_address(tmp_path: Path) -> None:
    """Planted bug: replying only to members. The new leader could then never bring this node up to date."""
    book = AddressBook(config(3, tmp_path).node(0))
    book.membership_changed(Membership((0, 1, 2)), UNFORMED, ())
    book.is_changed = False
    book.on_hello(4, ELSEWHERE)
    assert book.is_changed
    assert book.all[4] == (ELSEWHERE,)
    book.membership_changed(Membership((0, 1, 2), learners=(4,)), ROSTER, {4})
    assert book.all[4] == (PeerAddress("roster", 2),)


def test_the_announced_address_of_a_member_is_tried_too(tmp_path: Path) -> None:
    """The announced address survives a membership change.

    Planted bug: trusting the address that a wiped node announces under the member's id.
    """
    book = AddressBook(config(3, tmp_path).node(0))
    book.membership_changed(Membership((0, 1, 2)), UNFORMED, ())
    book.is_changed = False
    book.on_hello(1, PeerAddress("127.0.0.1", 2001))
    book.on_hello(2, ELSEWHERE, is_member=False)
    assert not book.is_changed
    book.on_hello(1, ELSEWHERE)
    assert book.is_changed
    book.membership_changed(Membership((0, 1, 2), learners=(4,)), ROSTER, ())
    assert book.all[1] == (PeerAddress("127.0.0.1", 2001), ELSEWHERE, PeerAddress("roster", 2))
    assert book.all[2] == (PeerAddress("127.0.0.1", 2002),)


def test_a_node_that_was_rebuilt_reads_its_configuration_file_too(tmp_path: Path) -> None:
    """Planted bug: treating it as a node that joined, so that correcting its configuration file has no effect."""
    node = config(3, tmp_path).node(0)
    node.data_dir.mkdir()
    node.identity_path.write_text("{}")
    book = AddressBook(node)
    book.membership_changed(Membership((0, 1, 2)), ROSTER, ())
    assert book.all[1][0] == PeerAddress("127.0.0.1", 2001)


def test_a_wrong_address_is_named_with_the_file_that_has_it(tmp_path: Path) -> None:
    book = AddressBook(config(3, tmp_path).node(0))
    book.membership_changed(Membership((0, 1, 2)), UNFORMED, ())
    listed = book.all[1]
    book.on_hello(1, ELSEWHERE)
    assert book.faults({1: (ELSEWHERE,)}) == {
        1: "the configuration file of node0 lists node1 at 127.0.0.1:2001, but its actual address is elsewhere:9"
    }
    assert book.faults({1: listed}) == {
        1: "the configuration file of node1 gives its own address as elsewhere:9; node0 reaches it at 127.0.0.1:2001"
    }
    assert book.faults({1: (*listed, ELSEWHERE)}) == book.faults({1: ()}) == {}


def test_the_announced_address_of_a_member_is_shared_if_it_is_correct(tmp_path: Path) -> None:
    """Planted bug: publishing an address that works only from this node, such as the local end of a tunnel."""
    book = AddressBook(config(3, tmp_path).node(0))
    book.membership_changed(Membership((0, 1, 2)), UNFORMED, ())
    listed = book.all[1]
    book.on_hello(1, ELSEWHERE)
    assert book.published(1, (*listed, ELSEWHERE)) == ELSEWHERE
    assert book.published(1, listed) == listed[0]
    assert book.published(1, ()) is None


def test_a_removed_node_stays_connected_while_it_lives_and_no_longer(tmp_path: Path) -> None:
    """A live node must learn that it was removed, but a dead one must not be redialled forever."""
    book = AddressBook(config(3, tmp_path).node(0))
    book.membership_changed(Membership((0, 1, 2)), UNFORMED, ())
    book.membership_changed(Membership((0,)), UNFORMED, {1})
    assert list(book.all) == [1]
    book.disconnected(1)
    assert book.all == {}


def test_unknown_peers_are_bounded(tmp_path: Path) -> None:
    book = AddressBook(config(1, tmp_path).node(0))
    for n in range(1, NON_MEMBERS_MAX + 4):
        book.on_hello(n, PeerAddress("h", n))
    assert list(book.all) == list(range(4, NON_MEMBERS_MAX + 4))


def test_an_unknown_peer_must_announce_a_valid_host(tmp_path: Path) -> None:
    """The announced host is validated because it becomes part of a ZeroMQ endpoint, whose syntax is permissive."""
    book = AddressBook(config(1, tmp_path).node(0))
    for host in ("", "*", "[::1]", "h:1", "fe80::1%eth0", "h\n"):
        book.on_hello(4, PeerAddress(host, 9))
    assert book.all == {}
    book.on_hello(4, PeerAddress("2001:db8::4", 9))
    assert book.all[4][0].endpoint == "tcp://[2001:db8::4]:9"
