"""Bugs of Redis requests that wait. Each replaces a whole function."""

from __future__ import annotations

from functools import partial

from tests.simulation.bugs.planting import Patches, bug
from tests.simulation.plan import TRANSACTION_SEEDS
from vaultdb.api.auth.authorized_node import AuthorizedNode
from vaultdb.api.gateway.writes import WriteBatcher
from vaultdb.api.resp.blocking import Waiter
from vaultdb.api.resp.commands import strings
from vaultdb.api.resp.dispatcher import CommandDispatcher
from vaultdb.api.resp.merging import MergedRequests
from vaultdb.api.resp.replies import EncodedReply
from vaultdb.api.resp.txn import coordinator, steps
from vaultdb.api.resp.txn.attempt import Event, TxnAttempt, stored_reply
from vaultdb.api.resp.txn.permits import Permit
from vaultdb.api.resp.txn.tickets import Ticket
from vaultdb.kv.execution.expiry import Expirer
from vaultdb.kv.machine import StateMachine

transaction_bug = partial(bug, seeds=200, first=TRANSACTION_SEEDS)


@transaction_bug(symptom="a pipeline has a hole", pinned=3)
def a_pipeline_continues_after_a_cancelled_command(patches: Patches) -> None:
    patches.setattr(CommandDispatcher, "_stop_if_abandoned", lambda *_: None)


@transaction_bug(symptom="not linearizable|took effect twice", pinned=14)
def the_writes_of_a_run_get_the_results_of_the_first(patches: Patches) -> None:
    complete = WriteBatcher._complete

    def complete_alike(batcher, run, storage_started_ns):
        singles = [write for write in run.writes if len(write.commands) == 1]
        for write in singles:
            write.start, write.end = singles[0].start, singles[0].end
        complete(batcher, run, storage_started_ns)

    patches.setattr(WriteBatcher, "_complete", complete_alike)


@transaction_bug(symptom="after its client had left", pinned=7)
def a_delayed_pop_is_not_withdrawn(patches: Patches) -> None:
    patches.setattr(Waiter, "_is_withdrawn", lambda _: False)


@transaction_bug(symptom="proposed .* after its revocation", pinned=8)
def a_waiting_write_keeps_its_token(patches: Patches) -> None:
    def recheck_write(_node, _commands, _callback, recheck, proceed):
        return proceed() if recheck is None else recheck(proceed)

    patches.setattr(AuthorizedNode, "_recheck_write", recheck_write)


@transaction_bug(symptom="read a value .* after its revocation", pinned=1)
def a_waiting_read_keeps_its_token(patches: Patches) -> None:
    patches.setattr(AuthorizedNode, "_recheck_read", lambda _node, _keys, callback, *result: callback(*result))


@transaction_bug(symptom="failed without a fault: TRYAGAIN", pinned=8)
def held_keys_keep_expiring(patches: Patches) -> None:
    patches.setattr(Expirer, "defer", lambda *_: None)


@transaction_bug(symptom="requests for ttl/.* are not linearizable", pinned=2)
def a_write_uses_an_overdue_key(patches: Patches) -> None:
    patches.setattr(Expirer, "expire_overdue", lambda *_: [])


@transaction_bug(symptom="a script still waits beside slow scripts", pinned=16)
def a_delayed_commit_is_discarded_again_and_again(patches: Patches) -> None:
    await_turn, begin_commit = TxnAttempt.await_turn, TxnAttempt.begin_commit

    def forget_delay(attempt, event, _commit=None):
        await_turn(attempt, Event.WITHDRAWN if event is Event.DELAYED else event)

    patches.setattr(TxnAttempt, "await_turn", forget_delay)
    patches.setattr(TxnAttempt, "begin_commit", lambda attempt, **_: begin_commit(attempt))


@transaction_bug(symptom="already used for a different command", pinned=2)
def the_identity_of_a_request_depends_on_the_clock(patches: Patches) -> None:
    plan = strings._plan_set_with_options
    patches.setattr(
        strings, "_plan_set_with_options", lambda *words: (one := plan(*words)) and one._replace(replan=None)
    )


@transaction_bug(symptom="a pipeline has a hole", pinned=1)
def a_wrapper_hides_a_refusal(patches: Patches) -> None:
    patches.setattr(coordinator, "stored_reply", lambda result: (one := stored_reply(result)) and EncodedReply(one))


@transaction_bug(symptom="not linearizable", pinned=4)
def merged_reads_are_not_validated(patches: Patches) -> None:
    combine = steps.Steps.combine

    def compare_only_written_keys(self, done, compares):
        written = {op[1] for step in done.steps for op in step.changes}
        return combine(self, done, [one for one in compares if one.key in written])

    patches.setattr(steps.Steps, "combine", compare_only_written_keys)


@transaction_bug(symptom="not linearizable|took effect twice", pinned=1)
def the_steps_after_a_failed_one_are_executed(patches: Patches) -> None:
    patches.edit(StateMachine, "_execute_in_line", "operand != [self._succeeded]", "False")


@transaction_bug(symptom="not linearizable|took effect twice", pinned=31)
def merged_requests_are_repeated_after_an_unknown_outcome(patches: Patches) -> None:
    patches.edit(CommandDispatcher, "_on_merged_done", "may_succeed_in_parts(outcome)", "outcome is not None")


@transaction_bug(symptom="MULTI block was not atomic", pinned=1)
def a_step_ends_inside_a_multi_block(patches: Patches) -> None:
    patches.edit(MergedRequests, "_request", "words is inner[-1]", "True")


@transaction_bug(symptom="the history lacks the value", pinned=1)
def merged_plain_writes_share_a_revision(patches: Patches) -> None:
    patches.setattr(steps, "_step_starts", lambda *_: [0])


@transaction_bug(symptom="a permit is left|has not ended", pinned=2)
def a_permit_is_not_released(patches: Patches) -> None:
    patches.setattr(Permit, "release", lambda _: None)


@transaction_bug(symptom="(ticket|turn) is left", pinned=2)
def a_ticket_does_not_leave_the_line(patches: Patches) -> None:
    patches.setattr(Ticket, "leave", lambda _: None)
