"""Redis connections and their commands.

Every write has a unique *tag*, such as `<7.2>` for the third command of client 7. It stores this tag in a key's name, a
hash or a list, so the committed data shows whether and when the command took effect.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from dataclasses import dataclass
from typing import Any

import hiredis

from tests.simulation.transactions.node import Node
from tests.simulation.transactions.scripts import WORK
from tests.simulation.world import World

LISTS = ("list/a", "list/b")
OPERATIONS_MAX = 100
"""The simulation's limit for one command. A script that writes more keys is replicated in pieces."""
_END = "redis.call('SET', KEYS[1], '') return redis.call('GET', ARGV[2])"
SCRIPTS = {
    "idle": WORK,
    "compute": WORK + _END,
    "count": f"redis.call('LLEN', KEYS[2]) {WORK} {_END}",
    "produce": f"{WORK} redis.call('RPUSH', KEYS[2], KEYS[1]) return redis.call('GET', ARGV[2])",
    "quote": f"redis.call('GET', 'price') redis.call('HLEN', 'hash') {WORK} {_END}",
    "fill": f"for n = 0, {OPERATIONS_MAX} do redis.call('SET', 'bulk/' .. n, '') end {_END}",
    "clear": f"for _, key in ipairs(redis.call('KEYS', 'cache/*')) do redis.call('DEL', key) end {WORK} {_END}",
}


@dataclass(eq=False)
class Request:
    client: Client
    tag: str
    name: str
    replies_left: int
    writes: bool = True
    """Whether the request changes something whenever it succeeds."""
    is_short: bool = True
    blocks: bool = False
    reply: Any = None
    replied_ns: float = math.inf
    is_answered: bool = False
    """Whether the reply arrived before the client left."""
    revision: int = 0
    """The revision at which the request took effect, or 0."""
    element: bytes | None = None
    """The element that it has removed from a list."""

    def __str__(self) -> str:
        return f"{self.name} {self.tag}"

    @property
    def error(self) -> str:
        return str(self.reply) if isinstance(self.reply, hiredis.ReplyError) else ""


class Client(asyncio.Transport):
    """One connection. It is also the transport that the node writes to."""

    def __init__(self, world: World, node: Node, number: int, token: str) -> None:
        super().__init__({"peername": (f"client{number}", 1)})
        self.node, self.token = node, token
        self.requests: list[Request] = []
        self.unanswered: deque[Request] = deque()
        self.left_ns: int | None = None
        self._world, self._number = world, number
        self._reader = hiredis.Reader()
        self._unsent = b""
        self._is_closing = False
        self._protocol = node.connections()
        self._protocol.connection_made(self)
        world.note(f"client {number} connects to {node.name}")
        if token:
            self.add(f"AUTH {token}", writes=False)

    @property
    def _next_tag(self) -> str:
        return f"<{self._number}.{len(self.requests)}>"

    def add(self, text: str, **properties: bool) -> Request:
        """Add a request to the pipeline. In `text`, `@` stands for the tag, and `;` separates commands."""
        tag = self._next_tag
        commands = [command.split() for command in text.replace("@", tag).split(";")]
        for words in commands:
            self._unsent += hiredis.pack_command(tuple(SCRIPTS.get(word, word) for word in words))
        request = Request(self, tag, commands[0][0], len(commands), **properties)
        self.requests.append(request)
        self.unanswered.append(request)
        self._world.note(f"{tag} is {text[:80]}")
        return request

    def add_script(self, name: str, steps: int, key: str = "") -> Request:
        text = f"EVAL {name} {2 if key else 1} done/@ {key} {steps} secret/{self.token}"
        return self.add(text, is_short=not steps and name not in ("fill", "clear"))

    def add_random(self, *, has_own_token: bool) -> None:
        """BLPOP stores no tag. Only its token shows whose it was, so no other connection may have that token."""
        rng = self._world.rng
        key, timeout_s, steps = rng.choice(LISTS), rng.choice((0.05, 1, 10)), rng.choice((0, 0, 1, 5, 25))
        match rng.randrange(16):
            case 0:
                self.add("SET done/@ 1")
            case 1:
                self.add("MSET done/@ 1 price 1")
            case 2:
                self.add("HSET hash @ 1")
            case 3 | 4:
                self.add(f"RPUSH {key} @{'.' * rng.choice((0, 1_500))}")
            case 5:
                self.add(f"MULTI; RPUSH {key} @; INCR price; GET secret/{self.token}; EXEC")
            case 6:
                self.add(f"GET secret/{self.token}", writes=False)
            case 7:
                self.add(f"LMOVE {key} taken/@ LEFT LEFT", writes=False)
            case 8 | 9 if has_own_token:
                self.add(f"BLPOP {key} {rng.choice(LISTS)} {timeout_s}", is_short=False, blocks=True)
            case 8 | 9 | 10:
                self.add(f"BLMOVE {key} taken/@ LEFT LEFT {timeout_s}", is_short=False, blocks=True)
            case 11 | 12 | 13:
                self.add_script(rng.choice(("count", "produce")), steps, key)
            case _:
                self.add_script(rng.choice(("compute", "quote", "quote", "fill")), steps)

    def send(self) -> None:
        data, self._unsent = self._unsent, b""
        if data and self.left_ns is None:
            self._protocol.data_received(data)

    def leave(self) -> None:
        """Close the connection in one of the two ways that a node can see."""
        if self.left_ns is None:
            self.left_ns, is_reset = self._world.now_ns, self._world.chance(0.5)
            self._world.note(f"client {self._number} {'resets' if is_reset else 'closes'} its connection")
            if is_reset or not self._protocol.eof_received():
                self.close()

    # The transport.

    def write(self, data: bytes) -> None:
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            request = self.unanswered[0]
            request.replies_left -= 1
            if not request.replies_left:
                request.reply, request.replied_ns, request.is_answered = reply, self._world.now_ns, self.left_ns is None
                self._world.note(f"{self.unanswered.popleft()} gets {reply!r:.140}")

    def close(self) -> None:
        if not self._is_closing:
            self._is_closing, self.left_ns = True, self.left_ns or self._world.now_ns
            asyncio.get_running_loop().call_soon(self._protocol.connection_lost, None)

    abort = close

    def is_closing(self) -> bool:
        return self._is_closing

    def can_write_eof(self) -> bool:
        return True

    def get_write_buffer_size(self) -> int:
        return 0

    def pause_reading(self) -> None:
        pass

    def resume_reading(self) -> None:
        pass
