"""A lock whose holder may be paused, cut off or killed at any time. See docs/developing/recipes.md.

python -m examples.locks nightly-report ann     # in two terminals, with two owners; stop or kill one of them
"""

from __future__ import annotations

import contextlib
import time

from examples.common import arguments, client_of
from examples.vault_locks import Election, FencedResource, Lock, Lost  # noqa: F401  # which programs look for here
from vaultdb.client import Key


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("name")
    parser.add_argument("owner")
    parser.add_argument("--ttl-ms", type=int, default=3_000, help="after which another one gets what a dead owner held")
    parser.add_argument("--rounds", type=int, default=1_000, help="of guarded writes before the lock is released")
    options = parser.parse_args()
    client, owner = client_of(options.nodes), options.owner
    print(f"{owner} waits", flush=True)
    with client.lock(options.name, owner=owner, ttl_s=options.ttl_ms / 1000) as lock:
        print(f"{owner} holds token {lock.token}", flush=True)
        for number in range(options.rounds):
            work = Key(f"{lock.key}/work").put(f"{owner} {number}")
            if not client.txn(lock.held, then=[work]):  # written only while the lock is held, however late it arrives
                raise SystemExit(f"{owner} lost token {lock.token}: somebody else may hold the lock now")
            time.sleep(options.ttl_ms / 3_000)
    print(f"{owner} released token {lock.token}", flush=True)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main()
