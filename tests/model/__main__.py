"""Compare a node with the model: one seed, or one seed after another for a given time."""

from __future__ import annotations

import argparse
import secrets
from collections import Counter

import structlog

from tests.model.run import NAMES, STEPS, Failure, run
from vaultdb.runtime import clock


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.model", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="the first seed; default: random")
    parser.add_argument("--minutes", type=float, default=0, help="continue with the next seeds for this long")
    parser.add_argument("--steps", type=int, default=STEPS, help=f"writes for each seed; default: {STEPS}")
    parser.add_argument("--without", action="append", default=[], choices=NAMES, help="leave out a write or a reader")
    options = parser.parse_args()
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # The audit log would fill the screen.
    deadline_ns = clock.deadline_after_ms(options.minutes * 60_000)
    seed, counts = options.seed, Counter[str]()
    while seed == options.seed or clock.ms_until(deadline_ns) > 0:
        try:
            counts += run(seed, options.steps, options.without)
        except Failure as failure:
            print(failure)
            return 1
        seed += 1
    print(f"Seeds {options.seed} to {seed - 1} agree with the model.")
    print(", ".join(f"{name} {count}" for name, count in sorted(counts.items())))
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
