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
from vaultdb import Client
from vaultdb.api import past
from vaultdb.api.resp.messages import Messages
from vaultdb.api.resp.views import View
from vaultdb.client.expressions import compare_of
from vaultdb.client.mirrors import Copy
from vaultdb.kv.transactions import Draft
from vaultdb.storage.history import History
from vaultdb.storage.past import Differences, _Changes
from vaultdb.storage.past_kept import KeptRange
from vaultdb.storage.past_moment import Moment
from vaultdb.storage.purge import Purge
from vaultdb.storage.removing import Removing

pytestmark = pytest.mark.sources

SEEDS = range(1, 41)


class Bug(NamedTuple):
    reader: str
    """The name of the reader, or of the write, that must find it."""
    function: Callable[..., Any]
    right: str
    wrong: str
    """It replaces `right` in the source of the function."""


BUGS = {
    "a time gives values from up to a second later": Bug(
        "get_at", Moment._search, "yield from self._search_last_second()", "pass"
    ),
    "a value that is not kept reads as missing": Bug(
        "http_get_at", past._state_at, "if found.rows else", "if found.rows and type(found.rows[0][1]) is not int else"
    ),
    "a rule keeps one change too few": Bug("get_at", Removing._goes, "== rule.count > 0", "== rule.count - 1 > 0"),
    "the history keeps one revision too few": Bug(
        "scan_at", History._trimmed, "revision - oldest >=", "revision - oldest + 1 >="
    ),
    "a purge leaves the values in the history": Bug("get_many_at", Purge.concerns, "return ", "return False and "),
    "a resumed watch gets purged values": Bug("Watch", Purge.concerns, "return ", "return False and "),
    "a purge leaves no trace": Bug("history", past._history, "in found.purges", "in ()"),
    "messages appear as keys": Bug("diff", _Changes.take, " and not key.startswith(limits.MESSAGE_PREFIX)", ""),
    "messages block an export": Bug("export", _Changes.take, " and not key.startswith(limits.MESSAGE_PREFIX)", ""),
    "two unknown states count as equal": Bug("diff", KeptRange._difference, " and type(later) is not int", ""),
    "a diff forgets ttls and leases": Bug("diff", Differences._row, "after = [*present]", "pass"),
    "messages are sorted by channel": Bug("Subscriber", Messages._give, "zip(flat[::2], flat[1::2], strict=True)",
        "sorted(zip(flat[::2], flat[1::2], strict=True))"),
    "a revoked lease counts as expired": Bug("Keyspace", Messages._give, "by in (TTL_OVER, LEASE_ENDED)", "bool(by)"),
    "a mirror keeps deleted keys": Bug("Mirror", Copy._follow, "self.values.pop(key, None)", "pass"),
    "an increment drops the ttl": Bug("redis_keys", Draft.increment, "len(versioned) == 4", "False"),
    "a reverse scan runs forwards": Bug("scan", Client.scan, "limit, reverse, keys_only", "limit, False, keys_only"),
    "tomorrow means now": Bug("future", past.Past._revisions_at, "time_ms > now_ms + _CLOCK_SKEW_MS_MAX", "False"),
    "numbers are compared as text": Bug(
        "transaction", compare_of, 'what="number", operand=str(operand)', "operand=str(operand).encode()"
    ),
    "a script does not delete": Bug("get", View.transaction, "ops.append([commands.DELETE, key])", "pass"),
}  # fmt: skip


def find(bug: Bug, monkeypatch: pytest.MonkeyPatch) -> Failure:
    source = textwrap.dedent(inspect.getsource(bug.function))
    assert source.count(bug.right) == 1, f"{bug.function.__qualname__} has changed, so this bug must be adapted"
    defined: dict[str, Any] = {}
    exec(source.replace(bug.right, bug.wrong), bug.function.__globals__, defined)
    monkeypatch.setattr(bug.function, "__code__", defined[bug.function.__name__].__code__)
    others = [one.__name__ for one in (*READERS, *FOLLOWERS) if one.__name__ != bug.reader]
    for seed in SEEDS:
        try:
            run(seed, without=[*others, "revert"])  # A revert reads the past too.
        except Failure as failure:
            if failure.name != bug.reader or not isinstance(failure.__cause__, Mismatch | pytest.fail.Exception):
                raise
            return failure
    pytest.fail(f"{len(SEEDS)} seeds did not find the bug")


def test_a_node_that_refuses_all_reads_of_the_past_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    failure = find(Bug("get_at", past._check, "0 <= plan.revision < found.oldest - 1", "True"), monkeypatch)
    assert "the node must still know this" in str(failure)
    assert "python -m tests.model --seed 1 --steps 200 --without get " in str(failure)


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "To repeat it" in str(find(BUGS[name], monkeypatch))
