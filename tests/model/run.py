"""One run of random writes, each followed by all readers. The seed determines everything that is compared."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from contextlib import ExitStack
from functools import partial

import pytest

from tests.model.followers import FOLLOWERS
from tests.model.model import KEYS, Item
from tests.model.readers import READERS
from tests.model.world import World
from tests.model.writes import COSTLY_WRITES, WRITES
from tests.processes import PATIENCE_S

STEPS = 200
NAMES = [one.__name__ for one in (*WRITES, *READERS, *FOLLOWERS)]


class Failure(AssertionError):
    """A failed run. The message lists all its writes, the failing read, and the command that reproduces it."""

    def __init__(self, name: str, message: str) -> None:
        super().__init__(message)
        self.name = name
        """The name of the write or reader that failed."""


def run(seed: int, steps: int = STEPS, without: Collection[str] = (), patience_s: float = PATIENCE_S) -> Counter[str]:
    """Return how often each write and reader ran, and how often a read was refused. Raises Failure.

    `without` names writes and readers to leave out.
    """
    with ExitStack() as stack:
        world = World(seed, stack, patience_s)
        omitted = {*without, *(() if world.has_costly_writes else (one.__name__ for one in COSTLY_WRITES))}
        if not world.defers_expiry:
            omitted.add("deferred_expiry")
        if not world.has_pipelines:
            omitted.add("mixed_pipeline")
        writes = {write: frequency for write, frequency in WRITES.items() if write.__name__ not in omitted}
        readers: dict[str, Callable[[], None]] = {one.__name__: partial(one, world) for one in READERS}
        readers |= {one.__name__: one(world) for one in FOLLOWERS}
        for step in range(1, steps + 1):
            write = world.random.choices(list(writes), list(writes.values()))[0] if step < steps else _last_write
            name = write.__name__
            try:
                world.note(f"step {step}, {name}, after revision {world.model.revision} at {world.model.now_ms} ms:")
                write(world)
                world.model.end_step()
                world.counts[name] += 1
                length = len(world.trace)
                for name, reader in readers.items():
                    if name not in without:
                        reader()
                        world.counts[name] += 1
                        del world.trace[length:]
            except (Exception, pytest.fail.Exception) as error:
                options = f"--seed {seed} --steps {steps}" + "".join(f" --without {one}" for one in without)
                trace = "\n".join(world.trace).replace(" ms:\n", " ms: ")
                summary = f"{name} fails at revision {world.model.revision} (history from {world.model.oldest}):"
                message = f"{trace}\n\n{summary}\n{error}\nTo repeat it: python -m tests.model {options}"
                raise Failure(name, message) from error
        return world.counts


def _last_write(world: World) -> None:
    """Change every key and publish a message, so that each follower has to read all that was sent to it."""
    draft = world.model.draft()
    for key in KEYS:
        draft.put(key, Item(b"last"))
    draft.messages.append((b"last", b"last"))
    world.client.put_many(dict.fromkeys(KEYS, b"last"))
    world.redis.ask("PUBLISH", "last", "last")
    world.model.commit(draft)
    world.changed_no_key()
