"""Tests of the advice about learners and spares."""

from __future__ import annotations

from tests.health.builders import answer, findings_by_code, observed
from tests.monitor.fakes import member, with_members

DEAD, SPARE = {"connected": False}, {"spare": True}


def advice(replaceable=(), **changes):
    """Return the command of each finding. node3 and node4 are learners, and `changes` are fields by node name."""
    rows = [member(i, role="voter" if i < 3 else "learner") | {"connected": True, "caught_up": True} for i in range(5)]
    status = with_members(answer(0), *(row | changes.get(row["name"], {}) for row in rows))
    status["consensus"]["membership"]["replaceable"] = [*replaceable]
    return {code: finding.remedy.command for code, finding in findings_by_code(observed(0, status)).items()}


def test_a_learner_at_the_same_site_is_suggested_unless_a_spare_will_step_in() -> None:
    assert advice(node1=DEAD, node3={"site": "far"}) == {"no_spare": "vaultdb promote node4 --replace node1"}
    assert advice([1], node1=DEAD, node3=SPARE) == {}
    assert advice(node1=DEAD, node3=DEAD, node4={"caught_up": False}) == {}


def test_removing_a_dead_spare_is_suggested() -> None:
    assert advice(node3=SPARE | DEAD, node4=SPARE) == {"spare_down": "vaultdb remove node3"}


def test_an_even_number_of_voters_is_reported_if_a_learner_can_be_promoted() -> None:
    learner, voter = {"role": "learner"}, {"role": "voter"}
    assert advice(node2=learner, node4=SPARE) == {"weak_voters": "vaultdb promote node4"}
    assert advice(node2=learner | {"site": "far"}) == {"weak_voters": "vaultdb promote node3"}
    assert advice(node3=voter) == {"weak_voters": "vaultdb promote node4"}
    assert advice(node3=voter, node4={"caught_up": False}) == {}


def test_spares_beside_a_single_voter_are_reported() -> None:
    """They can never replace it, because that needs a quorum."""
    learners = {"node1": {"role": "learner"}, "node2": {"role": "learner"}}
    assert advice(**learners) == {}
    assert advice(**learners, node3=SPARE, node4=SPARE) == {"weak_voters": "vaultdb promote node3"}
