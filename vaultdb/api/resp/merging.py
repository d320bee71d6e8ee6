"""Merges the waiting requests of a connection into one transaction, so that they share a commit (txn/steps.py).

Key commands, messages, scripts and whole MULTI blocks are merged. Any other request ends the transaction, as does one
that the token may not send, or that Redis would execute but VaultDB refuses. The dispatcher then handles it by itself.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import NamedTuple

from vaultdb import limits
from vaultdb.api.model.levels import STALE
from vaultdb.api.model.node import Node
from vaultdb.api.resp.command import NATIVE_GROUP, KeyCommand, SessionCommand
from vaultdb.api.resp.commands import COMMANDS, lookup_command
from vaultdb.api.resp.commands.expiry import plan_renewal
from vaultdb.api.resp.parser import RespRequest
from vaultdb.api.resp.pipeline import KEYS_MAX, failure_reply, read_failure_reply
from vaultdb.api.resp.plans import CommandPlan, ReadPlan
from vaultdb.api.resp.replies import OK, QUEUED, CommandError, Reply, error_reply
from vaultdb.api.resp.session import RedisSession
from vaultdb.api.resp.txn.buffer import CommandCall
from vaultdb.kv.encoding.pages import MARKER
from vaultdb.kv.store import is_collection
from vaultdb.runtime import loop_slices
from vaultdb.versions import COMMANDS_WITH_STEPS

PIPELINE_JOB = "Redis pipeline"
STEP_COMMANDS = 32
"""How many commands are added to a batch between two checks of the time. This many GETs count as a small request."""
_REQUEST_BYTES_MAX = limits.MIB
_SCRIPTS_MAX = 100
_MULTI, _EXEC = b"MULTI", b"EXEC"
_STATELESS = (b"PING", b"ECHO")
_MERGEABLE = {
    name: variant
    for name, command in COMMANDS.items()
    if isinstance(variant := command if isinstance(command, KeyCommand) else command.for_scripts(), KeyCommand)
    and not (variant.blocks or variant.group == NATIVE_GROUP)
}
_WRITES = frozenset([_MULTI, *[name for name, command in _MERGEABLE.items() if command.writes]])


_BATCHED_WORDS = {
    name: 2 if not command.writes and command.key_positions[1] < 0 else limits.REDIS_ARGUMENTS_MAX
    for name, command in _MERGEABLE.items()
    if command.plan is not None and not command.is_for_collections and command.group != "hash"
} | dict.fromkeys(_STATELESS, 2)
"""The commands that fit into a batch, and the number of words up to which they do. A read must have only one key."""


def is_mixed(waiting: deque[RespRequest]) -> bool:
    """Return whether a pipeline begins with a write, and would soon end a batch of pipeline.py, which costs less."""
    if (name := waiting[0][0].upper()) not in _WRITES or (name == _MULTI and _block_length(waiting) == len(waiting)):
        return False
    for request in islice(waiting, STEP_COMMANDS):
        if len(request) > _BATCHED_WORDS.get(name := request[0].upper(), 0):
            return name in _MERGEABLE or name == _MULTI
    return False


def _block_length(waiting: deque[RespRequest]) -> int:
    """Return the number of waiting requests up to and including the first EXEC, or of all if there is none."""
    return next((count for count, request in enumerate(waiting, 1) if request[0].upper() == _EXEC), len(waiting))


class Request(NamedTuple):
    """One command, or one MULTI block."""

    sent: list[RespRequest]
    calls: list[CommandCall]
    writes: bool = False
    reply: Reply = None
    """The reply of a single command without a call."""


class MergedRequests:
    """The requests that share a transaction. They are taken from the head of a connection's queue."""

    def __init__(self, session: RedisSession, node: Node, waiting: deque[RespRequest]) -> None:
        self.requests: list[Request] = []
        self.calls: list[CommandCall] = []
        self.scripts = 0
        self._session, self._node, self._waiting = session, node, waiting
        principal = None if session.login is None else session.login.principal
        self._rights = None if principal is None else principal.rights
        self._has_rates = principal is not None and principal.node.has_rates
        self._has_steps = node.commands_in_use >= COMMANDS_WITH_STEPS
        self._keys: set[bytes] = set()
        """The keys that the transaction must read in any case."""

    async def take(self, count_max: int) -> bool:
        """Take up to `count_max` requests. Return False, and leave the queue as it was, if there are fewer than two.

        Reads are taken if they lie between writes, or concern the same keys. A read at the head merges only with reads.
        """
        waiting, requests, size_bytes, useful = self._waiting, self.requests, 0, 0
        if (server := self._session.server).notifier.is_due:
            server.notifier.refresh()
        await server.broker.wait_for_subscriptions()
        only_reads = bool(waiting) and waiting[0][0].upper() not in _WRITES
        while waiting and len(requests) < count_max and self.scripts < _SCRIPTS_MAX:
            sent = [*islice(waiting, _block_length(waiting))] if waiting[0][0].upper() == _MULTI else [waiting[0]]
            size_bytes += sum([sum(map(len, words)) for words in sent])
            if size_bytes > _REQUEST_BYTES_MAX or (request := self._request(sent)) is None:
                break
            keys = [key for call in request.calls for key in call.keys]
            is_covered = bool(keys) and self._keys.issuperset(keys)
            if not self._may_join(request, only_reads, is_covered, len(keys)):
                break
            if request.writes or only_reads or (is_covered and useful == len(requests)):
                useful = len(requests) + 1
                for call in request.calls:
                    if only_reads or call.direct_plan is None or not self._has_steps:
                        self._keys.update(call.keys)
            for _ in sent:
                waiting.popleft()
            requests.append(request)
            self.scripts += sum([call.is_script for call in request.calls])
            if not len(requests) % STEP_COMMANDS or len(sent) > STEP_COMMANDS:
                await loop_slices.checkpoint(PIPELINE_JOB)
        self.give_back(useful if useful > 1 else 0)
        self.calls = [call for request in requests for call in request.calls]
        if not self.calls:
            self.give_back(0)
        return bool(requests)

    def give_back(self, position: int) -> None:
        """Return the requests from this position on, which have done nothing, to the head of the queue."""
        self._waiting.extendleft([words for request in self.requests[position:] for words in request.sent][::-1])
        del self.requests[position:]

    def answer(self, results: list[Reply]) -> list[Reply]:
        """Return the replies to send, given those of the first calls. The requests of the others are given back."""
        replies: list[Reply] = []
        end = 0
        for position, (sent, calls, _, reply) in enumerate(self.requests):
            start, end = end, end + len(calls)
            if end > len(results):
                self.give_back(position)
                break
            if len(sent) > 1:
                replies += [OK, *[QUEUED] * len(calls), results[start:end]]
            else:
                replies.append(results[start] if calls else reply)
        return replies

    def fail(self, error: Exception) -> list[Reply]:
        """Return the replies to send if the transaction has failed as a whole."""
        replies: list[Reply] = []
        of_write, of_read = failure_reply(None, error), read_failure_reply(None, error)
        for sent, calls, writes, known in self.requests:
            reply = of_write if writes else of_read if calls else known
            replies += [OK, *[QUEUED] * len(calls), reply] if len(sent) > 1 else [reply]
        return replies

    def _may_join(self, request: Request, only_reads: bool, is_covered: bool, key_count: int) -> bool:
        is_simple = len(request.sent) == 1 and len(request.calls) == 1 and not request.calls[0].is_script
        if self._has_rates and any(call.is_script for call in request.calls):  # Its cost shows only in its own commit.
            return False
        if only_reads:
            return is_simple and not request.writes and len(self._keys) + key_count <= KEYS_MAX
        if self._has_steps or not is_simple:
            return self._has_steps
        # Without steps, every call runs on the buffer. It must not lose a value, nor add a key that can conflict.
        call = request.calls[0]
        if call.is_recorded:
            return is_covered and _MERGEABLE[request.sent[0][0].upper()].group != "string"
        return is_covered or call.writes

    def _request(self, sent: list[RespRequest]) -> Request | None:
        """Return a request with its calls, or None if it cannot be merged."""
        name, session = sent[0][0].upper(), self._session
        if name == _MULTI and (session.watched or len(sent[0]) > 1 or [*map(bytes.upper, sent[-1])] != [_EXEC]):
            return None
        try:
            if name in _STATELESS and isinstance(command := lookup_command(sent[0]), SessionCommand):
                return Request(sent, [], reply=command.handler(session, sent[0][1:]))
            inner = sent[1:-1] if name == _MULTI else sent
            calls = [self._call(words, name == _MULTI, ends_request=words is inner[-1]) for words in inner]
        except Exception as error:  # noqa: BLE001  the dispatcher tries again and reports the error
            is_answered = type(error) is CommandError and name in _MERGEABLE
            return Request(sent, [], reply=error_reply(error)) if is_answered else None
        return Request(sent, calls, any(call.writes for call in calls)) if calls else None

    def _call(self, words: RespRequest, is_in_block: bool, *, ends_request: bool) -> CommandCall:
        """Raises KeyError for a command that cannot be merged, and the errors of one that is invalid or forbidden."""
        group = _MERGEABLE[words[0].upper()].group
        call = lookup_command(words, self._session.key_database).bind(self._session, words[1:])
        if self._rights is not None and call.writes and not call.is_script:
            for key in call.keys:
                self._rights.check_write(key)
        plan = None if call.is_for_collections else call.plan()
        is_recorded = call.writes and (plan is not None or group in ("string", "pubsub"))
        if self._session.notifies:  # Only the buffer knows the events of a renewal, or of several writes to one key.
            plan = None if is_in_block and call.writes else plan
        elif plan is None and group == "generic":
            plan = plan_renewal(call.keys[0], call.request)
        direct_plan = plan if plan is not None and self._is_direct(plan) else None
        return call._replace(direct_plan=direct_plan, is_recorded=is_recorded, ends_request=ends_request)

    def _is_direct(self, plan: CommandPlan) -> bool:
        """Return whether a plan's operations are valid at any time, and its conditions will almost certainly hold."""
        if not isinstance(plan, ReadPlan):
            return plan.replan is None and all(compare.operand == MARKER for compare in plan.conditions)
        if not plan.needs_pages:
            return True
        cached = None if self._node.limits_reads else self._node.read_cached(plan.keys, STALE)
        return cached is not None and not any(is_collection(found or ()) for found in cached.found)
