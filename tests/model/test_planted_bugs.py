"""Each reader finds bugs that are planted in the node or in the client, without the help of the other readers."""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from tests.model.followers import FOLLOWERS
from tests.model.readers import READERS
from tests.model.run import Failure, run
from tests.model.world import Mismatch
from tests.model.writes import WRITES
from vaultdb import Client
from vaultdb.api.auth.authorized_node import AuthorizedNode
from vaultdb.api.auth.rate_limits import _Bucket
from vaultdb.api.gateway import history
from vaultdb.api.http.protocol.history_pages import versions_response
from vaultdb.api.resp.commands import hashes, importing, keyspace, stream_reads
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.btree.tree import Tree
from vaultdb.client._core.transactions.read_set import ReadSet
from vaultdb.client._core.transactions.transact import TransactCall
from vaultdb.client.consumers import BaseConsumer
from vaultdb.client.expressions import compare_of
from vaultdb.client.mirrors import MirrorState
from vaultdb.kv.execution.transactions import PendingTransaction
from vaultdb.storage.db.event_history import EventHistory
from vaultdb.storage.db.purge import PurgeRequest
from vaultdb.storage.history.change_search import ChangeSearch
from vaultdb.storage.history.prune_job import PruneJob
from vaultdb.storage.history.retained_search import RetainedRangeSearch
from vaultdb.storage.history.search import DiffSearch, _ChangeCursor
from vaultdb.storage.history.time_search import TimeSearch

pytestmark = pytest.mark.sources

SEEDS = 40
FIRST_SEEDS = {
    "a key that is only read is not compared": 101,
    "a list reverses its values": 50,
    "a hash tree cuts its values": 50,
    "a delivery is not pending": 50,
    "an import drops the ttl": 50,
    "a database counts all keys": 50,
    "a rule keeps one change too few": 8,
    "a purge leaves the values in the history": 9,
    "a resumed watch gets purged values": 11,
    "a list omits purged values": 3,
    "messages appear as keys": 4,
    "messages block an export": 5,
    "two unknown states count as equal": 3,
    "a diff forgets ttls and leases": 2,
    "numbers are compared as text": 5,
}
"""Seeds that are known to find a rare bug, and are tried first to save time."""


class Bug(NamedTuple):
    reader: str
    """The name of the reader, or of the write, that must find it."""
    function: Callable[..., Any]
    right: str
    wrong: str
    """The text that replaces `right` in the function's source."""


BUGS = {
    "a time gives values from up to a second later": Bug(
        "get_at", TimeSearch._search, "yield from self._search_last_second()", "pass"
    ),
    "a value that is not kept reads as missing": Bug(
        "http_get_at", history._state_at,
        "if not found.result.rows:", "if not found.result.rows or type(found.result.rows[0][1]) is int:"
    ),
    "a rule keeps one change too few": Bug(
        "get_at", PruneJob._should_remove, "== rule.count > 0", "== rule.count - 1 > 0"
    ),
    "the history keeps one revision too few": Bug(
        "scan_at", EventHistory.prepare, "revision - oldest >=", "revision - oldest + 1 >="
    ),
    "a purge leaves the values in the history": Bug(
        "get_many_at", PurgeRequest.affects, "return ", "return False and "
    ),
    "a resumed watch gets purged values": Bug("Watch", PurgeRequest.affects, "return ", "return False and "),
    "a list hides the gap that a count has left": Bug("changes", ChangeSearch._search, "since, removed,", "since,"),
    "a list omits purged values": Bug(
        "changes", ChangeSearch._in_history, "if start <= key", "if value is not False and start <= key"
    ),
    "a purge leaves no trace": Bug("history", versions_response, "in found.purges", "in ()"),
    "messages appear as keys": Bug("diff", _ChangeCursor.take, " and not key.startswith(limits.MESSAGE_PREFIX)", ""),
    "messages block an export": Bug("export", _ChangeCursor.take, " and not key.startswith(limits.MESSAGE_PREFIX)", ""),
    "two unknown states count as equal": Bug(
        "diff", RetainedRangeSearch._difference, " and type(later) is not int", ""
    ),
    "a diff forgets ttls and leases": Bug(
        "diff", DiffSearch._row, "with_expiry(key, after, self._read_current)", "after"
    ),
    "messages are sorted by channel": Bug(
        "Subscriber", PubSubBroker._deliver, "zip(flat[::2], flat[1::2], strict=True)",
        "sorted(zip(flat[::2], flat[1::2], strict=True))"
    ),
    "a revoked lease counts as expired": Bug(
        "Keyspace", PubSubBroker._deliver, "by in (TTL_EXPIRED, LEASE_ENDED)", "bool(by)"
    ),
    "an idle token saves up its allowance": Bug("LimitedClient", _Bucket.has_room, "min(self._capacity,", "min(9e99,"),
    "a refused write takes effect": Bug(
        "LimitedClient", AuthorizedNode.propose, "refusals |= ", "self._node.propose(commands, len); refusals |= "
    ),
    "a mirror keeps deleted keys": Bug("Mirror", MirrorState._apply, "self.values.pop(key, None)", "pass"),
    "an increment drops the ttl": Bug(
        "redis_keys", PendingTransaction.increment, "len(versioned) == BOUND_FIELDS", "False"
    ),
    "a reverse scan runs forwards": Bug("scan", Client.scan, "limit, reverse, keys_only", "limit, False, keys_only"),
    "tomorrow means now": Bug(
        "future", history.HistoryClient._revisions_at, "time_ms > now_ms + _CLOCK_SKEW_MS_MAX", "False"
    ),
    "numbers are compared as text": Bug(
        "transaction", compare_of, 'what="number", operand=str(operand)', "operand=str(operand).encode()"
    ),
    "ranges are not compared": Bug("order", PendingTransaction._holds, "self._is_unchanged(key, *operand)", "True"),
    "keys that were read are not compared": Bug("transfer", ReadSet.comparisons, '"=", found.revision', '">=", 0'),
    "a read-only result is not checked": Bug("transfer", TransactCall._finish, "attempt.reads.is_consistent", "True"),
    "an entry is committed twice": Bug("consume", BaseConsumer._send_commit, "bool(operations)", "False"),
    "a list reverses its values": Bug("elements", Tree.insert, "len(values), values", "len(values), [values[0][::-1]]"),
    "a hash tree cuts its values": Bug(
        "elements", hashes._store_fields, "[0], changes)", "[0], {name: value[1:] for name, value in changes.items()})"
    ),
    "a delivery is not pending": Bug("elements", stream_reads._deliver_new, "request.needs_ack", "False"),
    "an import drops the ttl": Bug(
        "redis_keys", importing._import_part, 'built, BufferedValue(b"", part.ttl_ms', 'built, BufferedValue(b"", 0'
    ),
    "a database counts all keys": Bug("redis_keys", keyspace._dbsize, "session.key_prefix", 'b""'),
    "a script does not delete": Bug("get", TxnBuffer._operations, "ops.append((commands.DELETE, key))", "pass"),
    "a key that is only read is not compared": Bug(
        "contended", TxnBuffer.compares, "self._found.items()", "self._found.items() if key in self._changes"
    ),
}  # fmt: skip


def find(bug: Bug, monkeypatch: pytest.MonkeyPatch, first_seed: int = 1) -> Failure:
    source = textwrap.dedent(inspect.getsource(bug.function))
    assert source.count(bug.right) == 1, f"{bug.function.__qualname__} has changed, so this bug must be adapted"
    defined: dict[str, Any] = {}
    exec(source.replace(bug.right, bug.wrong), bug.function.__globals__, defined)
    monkeypatch.setattr(bug.function, "__code__", defined[bug.function.__name__].__code__)
    others = [one.__name__ for one in (*READERS, *FOLLOWERS) if one.__name__ != bug.reader]
    for seed in range(first_seed, first_seed + SEEDS):
        try:
            run(seed, without=[*others, "revert"])  # A revert reads the past too.
        except Failure as failure:
            if failure.name != bug.reader or not isinstance(failure.__cause__, Mismatch | pytest.fail.Exception):
                raise
            return failure
    pytest.fail(f"{SEEDS} seeds did not find the bug")


def test_a_node_that_refuses_all_historical_reads_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    failure = find(Bug("get_at", history._check, "0 <= spec.revision < found.oldest - 1", "True"), monkeypatch)
    assert "the node must still know this" in str(failure)
    assert "python -m tests.model --seed 1 --steps 200 --without get " in str(failure)


@pytest.mark.parametrize("name", BUGS)
def test_a_bug_can_still_be_planted(name: str) -> None:
    """This detects a change to the function without running the long test."""
    bug = BUGS[name]
    assert inspect.getsource(bug.function).count(bug.right) == 1
    assert bug.reader in {one.__name__ for one in (*READERS, *FOLLOWERS, *WRITES)}


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "To repeat it" in str(find(BUGS[name], monkeypatch, FIRST_SEEDS.get(name, 1)))
