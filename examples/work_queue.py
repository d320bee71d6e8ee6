"""Jobs that wait in a queue until a worker has done them. A job of a worker that dies goes to another one.

Jobs are taken in key order. Idle workers wait on a watch, which also wakes them when a dead worker's claim expires.

python -m examples.work_queue work ann              # in several terminals; kill one that is at work
python -m examples.work_queue add report-1 report-2
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable

from examples.common import arguments, client_of, until_outage
from vaultdb import Client
from vaultdb.client import Key, Lease
from vaultdb.errors import LeaseNotFound, Undecided


def add(client: Client[str], queue: str, name: str, text: str) -> None:
    """Add a job to the queue. Raises PreconditionFailed if the queue already has a job with this name."""
    client.put(f"queue/{queue}/jobs/{name}", text, if_revision=0)


def work(
    client: Client[str], queue: str, worker: str, do: Callable[[str, str], object], *, ttl_s: float = 10.0
) -> None:
    """Process jobs one after another, and wait for more indefinitely.

    Another worker gets the current job `ttl_s` after this process dies, or at once if `do` raises an error, which ends
    this call. Raises LeaseNotFound if this worker's lease has expired.
    """
    with client.watch(f"queue/{queue}/", conflate=True) as changes, client.lease(ttl_s) as lease:
        while True:
            if not do_next(client, queue, worker, do, lease):
                next(changes)  # a new job, or one that a worker has left


def do_next(client: Client[str], queue: str, worker: str, do: Callable[[str, str], object], lease: Lease) -> bool:
    """Claim and process the first unclaimed job. Return whether there was one."""
    jobs, claims = f"queue/{queue}/jobs/", f"queue/{queue}/claims/"
    taken = {claim.key.removeprefix(claims) for claim in client.scan(claims, keys_only=True)}
    for job in client.scan(jobs):
        name = job.key.removeprefix(jobs)
        if name in taken:
            continue
        claim = Key(claims + name)
        is_same = Key(job.key).revision == job.revision  # the job has not been replaced by another of the same name
        claimed = client.txn(is_same, claim.missing, then=claim.put(worker, lease=lease))
        if claimed:
            do(name, job.value)
            is_mine = claim.revision == claimed.revision
            client.txn(is_mine, then=[Key(job.key).delete(), claim.delete()])
            return True
    return False


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("what", choices=["add", "work"])
    parser.add_argument("names", nargs="+", help="of the jobs, or of the worker")
    options = parser.parse_args()
    client = client_of(options.nodes)
    if options.what == "add":
        for name in options.names:
            add(client, "example", name, "")
        return

    def do(name: str, _text: str) -> None:
        print(f"{options.names[0]} does {name}", flush=True)
        time.sleep(3)

    while True:
        with until_outage(LeaseNotFound, Undecided):  # The end of the lease withdraws an undecided claim.
            work(client, "example", options.names[0], do)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main()
