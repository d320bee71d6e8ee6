"""The check of a restored history finds what was lost, and accepts what was pruned."""

from __future__ import annotations

import pytest

from tests.storage.history.test_retention import MINUTE_MS, Node, node
from vaultdb import limits
from vaultdb.errors import CorruptData
from vaultdb.kv.encoding.retention import PrefixRule
from vaultdb.storage.db.layout import retained_key
from vaultdb.storage.integrity import retained
from vaultdb.wire.codec import pack

__all__ = ["node"]


@pytest.fixture
def listing(node: Node) -> list[object]:
    """The listing of a key that was written once a minute, at revisions 2 to 6. Nothing has been pruned yet."""
    node.rule(PrefixRule(b"a", age_ms=MINUTE_MS))
    node.run_until_idle()
    for number in range(5):
        node.clock_ms += MINUTE_MS
        node.write({b"a": b"%d" % number})
    return [*retained.listing(node.engine)]


@pytest.mark.parametrize(("stored", "problem"), [(None, "is missing"), (pack([0, b"other"]), "differs")])
def test_a_lost_or_altered_change_is_found(node: Node, listing, stored: bytes | None, problem: str) -> None:
    retained.check_contains(node.engine, 6, listing)
    node.engine.write({}, node.engine.position(), {retained_key(b"a", 3): stored})
    with pytest.raises(CorruptData, match=f"revision 3 {problem}"):
        retained.check_contains(node.engine, 6, listing)


def test_changes_may_be_missing_only_if_they_were_pruned_before_the_base_backup(node: Node, listing) -> None:
    node.run_until_idle()
    assert 2 not in node.rows()[b"a"]
    retained.check_contains(node.engine, 6, listing)
    with pytest.raises(CorruptData, match="oldest ones are missing"):
        retained.check_contains(node.engine, 1, listing)


def test_a_lost_rule_is_found(node: Node, listing) -> None:
    node.write({limits.RETENTION_KEY: None})
    with pytest.raises(CorruptData, match="oldest ones are missing"):
        retained.check_contains(node.engine, 7, listing)


def test_a_key_that_is_being_purged_is_not_listed(node: Node, listing) -> None:
    node.write({limits.PURGE_KEY: b"a"})
    assert (len(listing), [*retained.listing(node.engine)]) == (6, listing[:1])
