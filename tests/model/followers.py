"""The readers that stay connected. After each write, they must receive exactly what was added to the model.

A spurious event is detected only when the next expected event is due, so a run ends with a write that every follower
receives.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from urllib.parse import quote

from tests.model.model import KEYS, Span
from tests.model.world import Mismatch, World, expect
from vaultdb.errors import Compacted, TooStale


class Watch:
    """A watch that is occasionally replaced by one on another range, which starts at an earlier revision."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._open(Span(""), 1)
        world.stack.callback(lambda: self._watch.close())

    def _open(self, span: Span, first: int) -> None:
        self._span, self._next = span, first
        self._watch = self._world.client.watch(**span._asdict(), from_revision=first)

    def __call__(self) -> None:
        world = self._world
        try:
            if self._follow() and world.chance(0.3):
                self._watch.close()
                self._open(world.span(), world.revision() + 1)
                self._follow()
        except Compacted as error:
            world.refused(error, must_answer=world.model.must_list(self._span.names, self._next))
            self._watch.close()
            self._open(world.span(), world.model.revision + 1)

    def _follow(self) -> bool:
        """Read the events that are due, and return whether there were any."""
        model, first = self._world.model, self._next
        self._world.note("watch", self._span, "from", first)
        for number, (time_ms, changes, cause) in enumerate(model.log[first:], first):
            visible = {
                key: changes[key] for key in changes if self._span.has(key) and (key, number) not in model.erased
            }
            if visible:
                timeout = threading.Timer(self._world.patience_s, self._watch.close)
                timeout.start()
                try:
                    event = next(self._watch, None)
                finally:
                    timeout.cancel()
                found = event and (event.revision, event.changes, event.time_ms, event.cause)
                expect(found, (number, visible, time_ms, cause))
                self._next = number + 1
        return self._next > first


class Mirror:
    """A mirror must equal the model at the mirror's own revision, and must reach the last change in its range."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._span = world.pick((Span(""), world.span()))
        self._mirror = world.stack.enter_context(world.client.mirror(**self._span._asdict()))

    def __call__(self) -> None:
        model = self._world.model
        last = max(model.last_change(key, model.revision) for key in self._span.names)
        for wanted in (0, last):
            try:
                self._mirror.wait(wanted, timeout_s=self._world.patience_s)
            except TooStale as error:
                raise Mismatch(f"{self._span}: {error}") from error
            revision, values = self._mirror.snapshot()
            expect(revision >= wanted, True)
            expect(values, {entry.key: entry.value for entry in model.entries(self._span, revision)})


class Subscriber:
    """A subscriber to all channels, which must receive every message once, in the order of publication."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._received = 0
        self._wire = world.connect()
        self._wire.ask("PSUBSCRIBE", "*")

    def __call__(self) -> None:
        wanted = self._world.model.messages[self._received :]
        expect([tuple(self._wire.receive()[2:]) for _ in wanted], wanted)
        self._received += len(wanted)


class Keyspace:
    """A subscriber to keyspace notifications. The keys of one revision may arrive in any order."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._next = 1
        database = world.pick((0, 1, 2))
        self._prefix = f"__keyspace@{database}__:"
        self._wire = world.connect()
        self._wire.ask_all([("SELECT", database), ("PSUBSCRIBE", f"{self._prefix}*")])

    def __call__(self) -> None:
        for _, changes, cause in self._world.model.log[self._next :]:
            deleted = (b"del", b"expired") if cause in ("ttl_over", "lease_ended") else (b"del",)
            wanted = [
                [(self._prefix + key).encode(), name]
                for key, value in sorted(changes.items())
                for name in (deleted if value is None else (b"set",))
            ]
            expect(sorted((self._wire.receive()[2:] for _ in wanted), key=lambda push: push[0]), wanted)
            self._next += 1


class LimitedClient:
    """A client that may read and write twice a second, and tries both after each step. It is refused exactly when its
    allowance is used up, and a refused write has no effect. It makes no random choices.
    """

    _RATE = 2

    def __init__(self, world: World) -> None:
        self._world = world
        self._headers = {"Authorization": f"Bearer {world.node.token('limited')}", "Accept": "application/octet-stream"}
        world.node.limit("limited", reads=self._RATE, writes=self._RATE)
        self._thousandths = 1_000 * self._RATE
        """The remaining allowance in thousandths of a request, which is the same for reads and writes."""
        self._filled_ms = world.model.now_ms

    def __call__(self) -> None:
        model = self._world.model
        self._thousandths = min(1_000 * self._RATE, self._thousandths + self._RATE * (model.now_ms - self._filled_ms))
        self._filled_ms = model.now_ms
        key = KEYS[model.revision % len(KEYS)]
        self._world.note("with an allowance of", self._thousandths / 1_000, "GET and PUT", key)
        if self._thousandths < 1_000:
            expect([self._send(method, key)[0] for method in ("GET", "PUT")], [429, 429])
        else:
            self._thousandths -= 1_000
            status, value = self._send("GET", key)
            expect(None if status == 404 else value, model.entry(key, model.revision).value)
            expect(self._send("PUT", key, {"If-Match": f'"{model.revision + 1}"'})[0], 412)
        expect(self._world.client.entry(key), model.entry(key, model.revision))

    def _send(self, method: str, key: str, condition: dict[str, str] | None = None) -> tuple[int, bytes]:
        body = b"limited" if method == "PUT" else None
        self._world.http.request(method, f"/key/{quote(key)}", body, self._headers | (condition or {}))
        response = self._world.http.getresponse()
        return response.status, response.read()


FOLLOWERS: list[Callable[[World], Callable[[], None]]] = [Watch, Mirror, Subscriber, Keyspace, LimitedClient]
