"""Applies the log to a further state machine, one command at a time, and checks what the clients' requests did."""

from __future__ import annotations

import re
from collections import Counter
from itertools import pairwise, takewhile
from typing import Any

from tests.kv.memory_store import MemoryStore
from tests.simulation.checkers import Violation
from tests.simulation.transactions.clients import MIXED, Client, Request
from tests.simulation.transactions.node import Proposal
from tests.simulation.world import World, in_seconds
from vaultdb import limits
from vaultdb.api.resp.txn.pages import PageLoader, open_collection
from vaultdb.kv import commands
from vaultdb.kv.encoding import rows
from vaultdb.kv.machine import StateMachine
from vaultdb.kv.store import TTL_EXPIRED, VALUE_FIELD, binding_of, root_of
from vaultdb.versions import NEWEST
from vaultdb.wire.codec import unpack

SECRET = "stored with the revocation"
_EXPIRY_LATE_MS_MAX = limits.HOLD_MS_MAX + 200
"""A holder may defer the expiry of its keys, which then waits for the next entry."""
_TAG = re.compile(rb"<(\d+)\.(\d+)>")
_KINDS = {commands.PIECE: "piece", commands.ASSEMBLE: "large_commit"}
_TARGETS = {commands.TURN: "turn", commands.HOLD: "hold", commands.WAIT: "waiter", commands.AFTER: "step"}


class Checks:
    def __init__(self, world: World, pace_ns: int) -> None:
        """`pace_ns` is the time for which a write may wait for its batch, after its last check."""
        self._world, self._pace_ns = world, pace_ns
        self.expiries: list[tuple[str, int]] = []
        self.late_writes: list[bytes] = []
        """The keys that were written after their deadline, and not by a holder."""
        self.clients: list[Client] = []
        self.counts: Counter[str] = Counter()
        self.store = MemoryStore()
        self.machine = StateMachine(self.store)
        self.machine.begin(1, 0)
        self.machine.activate_versions(NEWEST)
        self._contents: dict[bytes, list[bytes]] = {}
        """The elements of each list, and the fields of the hash."""
        self._hits = 0

    # The checks of each log entry.

    def apply(self, stamp_ms: int, proposal: Proposal) -> None:
        machine, author = self.machine, ""
        is_small = len(proposal.payload) <= limits.SMALL_ENTRY_BYTES
        machine.begin(machine.applied_index + 1, stamp_ms, 0, is_small=is_small)
        self._write()
        for position, item in enumerate(unpack(proposal.payload)):
            machine.apply([item], continues_proposal=position > 0)
            changes = dict(machine._state.changes)
            self._write()
            if type(item) is str:
                author = item
            elif type(item) is list and proposal.origin is not None:
                self._check_command(proposal, author, _kind_of(item[1]), changes)

    def _write(self) -> None:
        """Check and record the expiries, and write all changes to the store."""
        for _, log_ms, flat, *cause in self.machine._state.events:
            for key in flat[::2] if cause == [TTL_EXPIRED] else ():
                self.counts["expiries"] += 1
                self.expiries.append((key.decode(), self._world.now_ns))
                if not 0 <= (late_ms := log_ms - binding_of(self.store.data[key])[0]) <= _EXPIRY_LATE_MS_MAX:
                    raise Violation(f"{key!r} has expired {late_ms} ms after its deadline")
        self.machine.write()

    def _check_command(self, proposal: Proposal, author: str, kind: str, changes: dict[bytes, Any]) -> None:
        node = proposal.origin
        self.counts[f"{kind}s"] += 1
        self._world.note(f"{node.name} commits a {kind} by {author or 'itself'}, which changes {[*changes][:4]}")
        if (late_ns := proposal.sent_ns - node.revoked_ns.get(author, proposal.sent_ns)) > self._pace_ns:
            raise Violation(f"{node.name} proposed a {kind} for {author} {in_seconds(late_ns)} s after its revocation")
        self._check_counters(changes)
        before, after = Counter[bytes](), Counter[bytes]()
        for key, value in changes.items():
            if value is not None and kind != "hold" and 0 < binding_of(value)[0] <= self.machine.clock_ms:
                self.late_writes.append(key)
            if key.startswith(limits.MESSAGE_PREFIX) and value is not None:
                self._record(self._request_of(value[VALUE_FIELD]), proposal)
            if key.startswith((b"ttl/", limits.MESSAGE_PREFIX)):
                continue
            before.update(self._contents.get(key, ()))
            self._contents[key] = self._contents_of(value)
            after.update(self._contents[key])
            if key.startswith((b"done/", b"taken/")):
                self._record(self._request_of(key), proposal, *self._contents[key][:1])
        for element in (after - before).elements():
            self._record(self._request_of(element), proposal)
        for element in (before - after).elements():
            self._record(self._pop_of(author, element, proposal), proposal, element)

    def _check_counters(self, changes: dict[bytes, Any]) -> None:
        """Only plain writes change `hits`, and only one MULTI block changes `left` and `right`."""
        hits, left, right = (changes.get(f"{MIXED}{name}".encode()) for name in ("hits", "left", "right"))
        if (left is None) != (right is None):
            raise Violation("a MULTI block was not atomic")
        if hits is not None:
            if int(hits[VALUE_FIELD]) > self._hits + 1:
                raise Violation(f"the history lacks the value {self._hits + 1} of a counter")
            self._hits = int(hits[VALUE_FIELD])

    def _contents_of(self, value: Any) -> list[bytes]:
        if not (root := root_of(value)):
            return [] if value is None else [tag[0] for tag in _TAG.finditer(value[VALUE_FIELD])]
        loader = PageLoader(lambda addresses: self.store.rows([rows.PAGES + one for one in addresses]), lambda: None)
        return [element for _, element in open_collection(root, loader).trees[0].items()]

    def _request_of(self, tagged: bytes) -> Request:
        client, position = map(int, _TAG.search(tagged).groups())
        return self.clients[client].requests[position]

    def _pop_of(self, author: str, element: bytes, proposal: Proposal) -> Request:
        """Return the BLPOP that was waiting for its reply when the removal of an element was proposed."""
        for request in [one for client in self.clients if client.token == author for one in client.requests]:
            if request.name == "BLPOP" and not request.revision and request.replied_ns > proposal.sent_ns:
                return request
        raise Violation(f"the element {element[:20]!r} has disappeared")

    def _record(self, request: Request, proposal: Proposal, element: bytes | None = None) -> None:
        self._world.note(f"{request} takes effect")
        if request.revision:
            raise Violation(f"{request} took effect twice")
        request.revision, request.element, request.committed_ns = self.machine.revision, element, self._world.now_ns
        self.counts["blocking_pops" if request.blocks else "effects"] += 1
        late_ns = proposal.sent_ns - (request.client.left_ns or proposal.sent_ns)
        if request.blocks and late_ns > self._pace_ns:
            raise Violation(f"{request} was proposed {in_seconds(late_ns)} s after its client had left")

    # The checks at the end of a run.

    def check_client(self, client: Client, *, is_undisturbed: bool) -> None:
        """`is_undisturbed` says that no node has failed, and that the client's token is still valid."""
        done = [request for request in client.requests if request.revision]
        for earlier, later in pairwise(done):
            if earlier.revision > later.revision:
                raise Violation(f"{later} took effect before {earlier}")
        for request in client.requests[: client.requests.index(done[-1])] if done else ():
            if request.writes and not (request.revision or request.is_answered):
                raise Violation(f"a pipeline has a hole: {request} was abandoned, but {done[-1]} took effect")
        for request in client.requests:
            self.counts["answered" if request.is_answered else "abandoned"] += 1
            if not request.replies_left:
                _check_reply(request)
            if is_undisturbed and request.is_answered and request.error and not request.exceeds_limit:
                raise Violation(f"{request} failed without a fault: {request.error}")
        for request in takewhile(lambda one: one.is_short or one.is_answered, client.requests):
            if is_undisturbed and request.writes and not (request.revision or request.blocks or request.exceeds_limit):
                raise Violation(f"the short command {request} was dropped")

    def stored(self, prefix: bytes) -> list[tuple[bytes, bytes]]:
        """Return some of the internal records that have this prefix."""
        return self.store.rows_in(prefix, commands.end_of_prefix(prefix), 10)


def _check_reply(request: Request) -> None:
    if SECRET in str(request.reply):
        raise Violation(f"{request} read a value for {request.client.token} after its revocation")
    if request.error:
        is_right = request.error.startswith("UNKNOWN") or not (request.revision or "internal error" in request.error)
    elif request.name in ("BLPOP", "BLMOVE", "LMOVE"):
        is_right = request.element == (request.reply[1] if type(request.reply) is list else request.reply)
    else:
        is_right = request.writes == bool(request.revision)
    if not is_right:
        raise Violation(f"{request} got {request.reply!r:.140}, and took {'' if request.revision else 'no '}effect")


def _kind_of(command: list[Any]) -> str:
    if command[0] == commands.TXN and command[1]:
        return _TARGETS.get(command[1][0][1], "write")
    return _KINDS.get(command[0], "write")
