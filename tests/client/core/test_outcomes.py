"""After an attempt with an unknown outcome, only a stored result may report that a write was not applied."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from tests.client.core.test_executor import WRITE, answering, names
from tests.client.scripted import Cluster
from vaultdb import errors
from vaultdb.client import BYTES
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.requests import Batch, Increment, NodeReply
from vaultdb.client._core.revisions import retention
from vaultdb.client._core.sending import ports
from vaultdb.client._transport.error_decoder import decode_error
from vaultdb.errors import BadRequest, NotFound, Rejected, Unauthorized, Undecided, Unknown, VaultError
from vaultdb.net.tokens import TokenSource
from vaultdb.runtime.clock import deadline_after_ms

STORED = {
    "precondition_failed",
    "out_of_range",
    "not_a_number",
    "lease_not_found",
    "lease_exists",
    "lease_full",
    "answer_too_large",
}
CODES = sorted(
    {kind.code for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, Rejected)}
    - {"session_not_found"}
    | {"added_in_a_later_release"}
)


def refusal(code: str) -> VaultError:
    return decode_error("refused", {"code": code, "outcome": "rejected"}, None)


@pytest.mark.parametrize("where", ["single", "whole batch", "operation"])
def test_only_a_stored_result_settles_an_unknown_outcome(where: str) -> None:
    for code in CODES:
        for is_lost in (False, True):
            reply = NodeReply([1, refusal(code)], 1) if where == "operation" else refusal(code)
            cluster = Cluster(answering(*[Unknown("lost")] * is_lost, reply))
            request = WRITE if where == "single" else Batch([Increment("m"), WRITE])
            try:
                error = cluster.run(cluster.executor.write(request, 30)).result[1]
            except VaultError as raised:
                error = raised
            assert error.code == (Undecided.code if is_lost and code not in STORED else code)


def test_a_refused_batch_is_still_split_after_a_lost_reply() -> None:
    cluster = Cluster(answering(Unknown("lost"), BadRequest("malformed"), NodeReply([1], 1), BadRequest("malformed")))
    first, second = cluster.run(cluster.executor.write(Batch([WRITE, Increment("m")], [1, 2]), 30)).result
    assert (first, type(second)) == (1, Undecided)
    assert [one.sequence for one in names(cluster)] == [1, 1, 1, 2]


@pytest.mark.parametrize("later", [Unknown("silent"), Unauthorized("revoked")])
def test_a_purge_that_may_have_happened_is_undecided(later: VaultError) -> None:
    cluster = Cluster(answering(Unknown("lost"), later))
    with pytest.raises(Undecided):
        cluster.run(retention.purge(ClientCalls(cluster.executor, BYTES), "k"))


def test_a_retried_removal_of_a_rule_reports_whether_the_rule_existed() -> None:
    def remove(*rules: dict[str, str]) -> None:
        cluster = Cluster(answering(NodeReply({"rules": rules}, 1), Unknown("lost"), NotFound("no rule")))
        cluster.run(retention.remove_rule(ClientCalls(cluster.executor, BYTES), "a/"))

    remove({"prefix": "a/"})
    with pytest.raises(NotFound):
        remove()


@pytest.mark.parametrize(
    ("age_s", "refusals", "attempts"), [(None, 1, 1), (7_200, 1, 2), (7_200, 3, 2), (0, 5, 6)], ids=str
)
def test_a_new_token_is_given_up_only_if_a_majority_has_had_time_to_learn_it(
    monkeypatch: pytest.MonkeyPatch, age_s: int | None, refusals: int, attempts: int
) -> None:
    monkeypatch.setattr(ports, "TOKEN_DELAY_MS", 3_600_000)
    cluster = Cluster(answering(*[Unauthorized("not known") for _ in range(refusals)], NodeReply(1, 1)))
    login = cluster.executor.ports._login = TokenSource("new")
    login.changed_ns = None if age_s is None else deadline_after_ms(-1000 * age_s)
    with nullcontext() if attempts > refusals else pytest.raises(Unauthorized):
        cluster.run(cluster.executor.write(WRITE, 30))
    assert names(cluster) == names(cluster)[:1] * attempts
