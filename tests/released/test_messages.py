"""The messages and internal keys that were added since release 0.5.0 keep their bytes, because nodes of different
releases exchange them during an upgrade.
"""

from msgspec import structs

from vaultdb.api.resp.pubsub import subscriber_counts
from vaultdb.api.resp.pubsub.events import parse_record, record_message
from vaultdb.consensus.members.connectivity import UNREACHED
from vaultdb.consensus.peers import format as peer_format
from vaultdb.kv.waiting.turns import hash_held_keys
from vaultdb.limits import LISTENERS_KEY
from vaultdb.raft.messages import Heartbeat, LongLeaseHeartbeat

SENDER = peer_format.Sender("c", "i", 0, 1, 2, 3, 4)
INTERNAL = b"\xff" * 4_097


def test_the_identification_of_a_peer() -> None:
    reply = bytes.fromhex("9a03a163a16900010203040190")
    assert (peer_format.IDENTIFY, peer_format.encode_identity(SENDER, 1)) == (b"identify", reply)
    assert peer_format.decode(reply).items == []


def test_the_report_of_broken_links() -> None:
    frame = bytes.fromhex("9a03a163a16900010203040191952300a9756e72656163686564920203c2")
    assert peer_format.decode(frame).items == [peer_format.Admin(0, UNREACHED, [2, 3], False)]


def test_the_heartbeats_for_usual_and_long_leases() -> None:
    frame = bytes.fromhex("9a06a163a169000102030401929704000102030405980d000102030405ce00038a40")
    heartbeats = [Heartbeat(0, 1, 2, 3, 4, 5), LongLeaseHeartbeat(0, 1, 2, 3, 4, 5, 232_000)]
    sender = structs.replace(SENDER, version=6)
    assert (peer_format.encode(sender, 1, heartbeats), peer_format.decode(frame).items) == (frame, heartbeats)


def test_the_hash_of_a_held_key() -> None:
    assert hash_held_keys([b"price"]).hex() == "c2af199c3cb05db1"


def test_the_short_name_of_a_channel() -> None:
    assert subscriber_counts._short_name(b"x" * 15) == b"x" * 15
    assert subscriber_counts._short_name(b"x" * 16).hex() == "5d2e9171bb7dcd6d1c7bd54431540da4"


def test_the_record_of_keyspace_events() -> None:
    message = b"\x00message\x00jobs/\x00events\x00", b"\x92\x91\xc4\x06jobs/a\x91\x92\x00\xa5rpush"
    assert record_message(b"jobs/", [b"jobs/a"], [(b"jobs/a", "rpush")]) == message
    assert parse_record(*message) == ([b"jobs/a"], [(b"jobs/a", b"rpush")])


def test_the_keys_of_listeners_and_subscriber_counts() -> None:
    key = subscriber_counts._key(subscriber_counts._group_of(b"news"), b"node0")
    assert [LISTENERS_KEY, key] == [INTERNAL + b"listeners", INTERNAL + b"subscribers:16:node0"]
