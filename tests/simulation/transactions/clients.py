"""Redis connections and their commands.

Every write has a unique *tag*, such as `<7.2>` for the third command of client 7. It stores this tag in a key's name, a
hash or a list, so the committed data shows whether and when the command took effect. Only the writes to keys
that expire or are overwritten store none, and are left to the oracle.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import hiredis

from tests.simulation.transactions.node import Node
from tests.simulation.world import World
from vaultdb import limits
from vaultdb.runtime.clock import wall_ms

LISTS = ("list/a", "list/b")
READS = ("GET", "LRANGE", "LLEN", "HKEYS", "SMEMBERS")
MIXED = "ttl/mixed/"
"""The prefix of the keys of mixed pipelines that store no tag."""
OPERATIONS_MAX = 100
"""The simulation's limit for one command. A script that writes more keys is replicated in pieces."""
_SCRIPT = """
local replies = {}
for _, command in ipairs(ARGV) do
    local words = {}
    for word in command:gmatch('%S+') do words[#words + 1] = word end
    if words[1] == 'WORK' then
        for _ = 1, words[2] do redis.log(0, '') redis.call('PING') end
    elseif words[1] == 'CLEAR' then
        for _, key in ipairs(redis.call('KEYS', words[2])) do redis.call('DEL', key) end
    elseif words[1] ~= 'REQUIRE' then
        replies[#replies + 1] = redis.call(unpack(words))
    elseif redis.call('EXISTS', words[2]) == 0 then
        break
    end
end
return replies
"""
"""Executes its arguments as commands. WORK computes for some steps, CLEAR deletes the keys that match a pattern, and
REQUIRE ends the script if a key is missing.
"""
SCRIPTS = {
    "compute": "WORK {steps}; SET done/@ 1",
    "count": "LLEN {key}; WORK {steps}; SET done/@ 1",
    "produce": "WORK {steps}; RPUSH {key} @",
    "quote": "GET price; HLEN hash; WORK {steps}; SET done/@ 1",
    "fill": "".join(f"SET bulk/{number} 1; " for number in range(OPERATIONS_MAX + 1)) + "SET done/@ 1",
    "clear": "CLEAR cache/*; WORK {steps}; SET done/@ 1",
}


@dataclass(eq=False)
class Request:
    client: Client
    tag: str
    name: str
    replies_left: int
    packed: bytes
    commands: list[list[str]]
    """What it executes, without MULTI, EVAL or VAULT.IDEMPOTENT."""
    writes: bool = True
    """Whether the request stores its tag, or takes an element, whenever it succeeds."""
    exceeds_limit: bool = False
    retries: list[Request] = field(default_factory=list)
    sent_ns: int = 0
    sent_log_ms: int = 0
    committed_ns: int = 0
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

    @property
    def has_succeeded(self) -> bool:
        return not (self.replies_left or self.error)


class Client(asyncio.Transport):
    """One connection. It is also the transport that the node writes to."""

    def __init__(self, world: World, node: Node, number: int, token: str) -> None:
        super().__init__({"peername": (f"client{number}", 1)})
        self.node, self.token = node, token
        self.requests: list[Request] = []
        self.unanswered: deque[Request] = deque()
        self.left_ns: int | None = None
        self._mixed: list[Request] = []
        self._world, self._number = world, number
        self._reader = hiredis.Reader()
        self._unsent: list[Request] = []
        self._is_closing = False
        self._protocol = node.connections()
        self._protocol.connection_made(self)
        world.note(f"client {number} connects to {node.name}")
        if token:
            self.add(f"AUTH {token}", writes=False)

    @property
    def _next_tag(self) -> str:
        return f"<{self._number}.{len(self.requests)}>"

    def add(self, text: str, *, keys: str | None = None, once: bool = False, **properties: bool) -> Request:
        """Add a request to the pipeline. In `text`, `@` stands for the tag, and `;` separates commands.

        With `keys`, the commands form a script that declares those. Otherwise, several commands form a MULTI block.
        VAULT.IDEMPOTENT is used with `once`, and at random wherever it is allowed.
        """
        tag = self._next_tag
        sent = commands = [command.split() for command in text.replace("@", tag).split(";")]
        if keys is not None:
            declared = keys.replace("@", tag).split()
            sent = [["EVAL", _SCRIPT, len(declared), *declared, *map(" ".join, commands)]]
        elif len(commands) > 1:
            sent = [["MULTI"], *commands, ["EXEC"]]
        name = sent[0][0]
        if once or (name not in ("AUTH", "MULTI", "BLPOP", "BLMOVE", "PUBLISH", *READS) and self._world.chance(0.2)):
            sent = [["VAULT.IDEMPOTENT", tag, *sent[0]]]
        self._world.note(f"{tag} is {sent[0][0]}: {text[:80]}")
        packed = b"".join(hiredis.pack_command(tuple(words)) for words in sent)
        return self._queue(Request(self, tag, name, len(sent), packed, commands, **properties))

    def add_retry(self, first: Request) -> None:
        """Repeat a request that has an idempotency key and stores no tag."""
        self._world.note(f"{self._next_tag} repeats {first}")
        first.retries.append(self._queue(Request(self, self._next_tag, first.name, 1, first.packed, [], writes=False)))

    def _queue(self, request: Request) -> Request:
        for queue in (self.requests, self.unanswered, self._unsent):
            queue.append(request)
        return request

    def add_script(self, name: str, steps: int, key: str = "", *, declares: bool = True) -> Request:
        text = f"{SCRIPTS[name].format(steps=steps, key=key)}; GET secret/{self.token}"
        return self.add(text, keys=f"done/@ {key}" * declares, is_short=not steps and name not in ("fill", "clear"))

    def add_over_limit(self, *, once: bool) -> None:
        long_value, long_key = f"SETRANGE done/@ {limits.VALUE_BYTES_MAX} 1", f"SET {'k' * limits.KEY_BYTES_MAX}@ 1"
        text, keys = self._world.rng.choice((long_value, long_key)), self._world.rng.choice((None, ""))
        self.add(text, keys=keys, once=once, is_short=False, exceeds_limit=True).commands = []

    def add_expiring(self, group: str, *, once: bool = False) -> Request:
        """Add a write to one of the keys of a group, which have TTLs."""
        rng, value = self._world.rng, 1_000 * (100 * self._number + len(self.requests))
        ttl_ms, at_ms = rng.choice((30, 500, 3_000)), wall_ms() + rng.choice((100, 1_000, 20_000))
        texts = (
            *("INCR #hits", f"SET #hits {value} KEEPTTL", f"SET #hits {value} XX PX {ttl_ms}", "DEL #hits"),
            *(f"SET #lock {value} NX PXAT {at_ms}", f"SET #lock {value} PXAT {at_ms}", f"PEXPIREAT #cart {at_ms}"),
            *(f"RPUSH #inbox {value}", f"PEXPIRE #inbox {ttl_ms}", f"HSET #cart {value} 1", "SADD #seen old"),
        )
        return self.add(
            rng.choice(texts).replace("#", group), keys=rng.choice((None, None, "")), once=once, writes=False
        )

    def add_random(self, *, has_own_token: bool) -> None:
        """BLPOP stores no tag. Only its token shows whose it was, so no other connection may have that token."""
        rng = self._world.rng
        key, timeout_s, steps = rng.choice(LISTS), rng.choice((0.05, 1, 10)), rng.choice((0, 0, 1, 5, 25))
        match rng.randrange(17):
            case 0:
                self.add("SET done/@ 1")
            case 1:
                self.add("MSET done/@ 1 price 1")
            case 2:
                self.add("HSET hash @ 1")
            case 3 | 4:
                self.add(f"RPUSH {key} @{'.' * rng.choice((0, 1_500))}")
            case 5:
                self.add(f"RPUSH {key} @; INCR price; GET secret/{self.token}")
            case 6:
                self.add(f"GET secret/{self.token}", writes=False)
            case 7:
                self.add(f"LMOVE {key} taken/@ LEFT LEFT", writes=False)
            case 8 | 9 if has_own_token:
                self.add(f"BLPOP {key} {rng.choice(LISTS)} {timeout_s}", is_short=False, blocks=True)
            case 8 | 9 | 10:
                self.add(f"BLMOVE {key} taken/@ LEFT LEFT {timeout_s}", is_short=False, blocks=True)
            case 11 | 12 | 13:
                self.add_script(rng.choice(("count", "produce")), steps, key, declares=self._world.chance(0.8))
            case 14:
                self.add("SET done/@ 1; SET price 2", keys="")
            case _:
                self.add_script(rng.choice(("compute", "quote", "quote", "fill")), steps)

    def add_mixed(self, *, is_plain: bool = False) -> None:
        """Add a request that can share its commit. With `is_plain`, it competes with those that read first."""
        rng, value = self._world.rng, 1_000 * (100 * self._number + len(self.requests))
        texts = [f"SET #price {value}", "INCR #hits", "INCR #stock", "DEL #queue", "INCR #left; INCR #right"]
        if not is_plain:
            texts += [
                *("INCR #hits", "INCR #hits", "PEXPIRE #hits 900000", "GET #hits", "GET #price", "LLEN #queue"),
                *(f"RPUSH #queue {value}", "SADD #seen old", f"SET #price {value} XX", f"HSET #cart {value} 1"),
                *("SET done/@ 1", "RPUSH mixed/list @", "PUBLISH news @", "HSET mixed/hash @ 1; GET #price"),
                *(
                    "script: INCR #stock; GET #price",
                    "script: SET done/@ 1; LLEN #queue",
                    f"script: SET #price {value}",
                ),
            ]
        _, is_script, text = rng.choice(texts).replace("#", MIXED).rpartition("script: ")
        keys = rng.choice(("", text.split()[1].strip(";"))) if is_script else None
        self._mixed.append(self.add(text, keys=keys, writes="@" in text))

    @cached_property
    def ordered_requests(self) -> list[Request]:
        """The requests whose order the oracle checks at the end, although they may store no tag."""
        return [request for request in self._mixed if request.has_succeeded]

    def send(self) -> None:
        requests, self._unsent = self._unsent, []
        for request in requests:
            request.sent_ns, request.sent_log_ms = self._world.now_ns, self.node.log_ms
        if requests and self.left_ns is None:
            self._protocol.data_received(b"".join(request.packed for request in requests))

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
