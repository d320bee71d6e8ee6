"""Switches to a standby site and back, as docs/operating/disasters.md describes. No client may see an error."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from bench.faults.drill.desk import Desk
from bench.faults.drill.records import expect, expect_equal
from bench.faults.drill.site import VOTERS, Site

SITES = {"east": VOTERS, "west": (3, 4, 5)}
_ORDERS = "orders/"


class TwoSites(Site):
    def __init__(self) -> None:
        super().__init__(nodes=6, founders=6)

    def placement_of(self, node: int) -> list[str]:
        return ['site = "east"'] if node in VOTERS else ['site = "west"', "learner = true"]


def switch_and_fail_back(site: Site, desk: Desk) -> dict[str, str]:
    """Return the orders that were written meanwhile, in addition to the desk's writes."""
    east, west = SITES.values()
    site.run_archiver(west[0])
    with _ordering(site) as orders:
        _switch(site, desk, "west")
        site.kill_archiver(east[0])
        for node in east:
            site.kill(node)
        site.wait_until_archived(desk.set_limit())
        desk.check(was_token_refused=False)
        for node in east:
            site.run(node)
        site.run_archiver(east[0])
        site.cli(west[0], "status", "--wait", "240")
        _switch(site, desk, "east")
    expect(not desk.outages, f"the clients saw errors: {desk.outages}")
    return orders


def check_restore(site: Site, desk: Desk, orders: dict[str, str]) -> None:
    """Lose both sites after the programs have stopped, and check that the archive restores every write."""
    with site.client(site.token, timeout_s=120) as client:
        site.wait_until_archived(desk.set_limit())
        before = client.snapshot("").values
    site.kill_archiver()
    site.destroy(site.founders)
    for node in VOTERS:
        site.cli(node, "restore", site.archive, "--node", f"node{node}", "--keep-tokens")
    site.start()
    with site.client(site.token, timeout_s=120) as client:
        expect_equal("restored keys", client.snapshot("").values, {**before, **orders})
    _expect_voters(site, "east")


def _switch(site: Site, desk: Desk, name: str) -> None:
    print(site.cli(SITES[name][0], "switchover", "--site", name, "--yes"), end="")
    _expect_voters(site, name)
    desk.check(was_token_refused=False)


def _expect_voters(site: Site, name: str) -> None:
    found = {row["id"]: (row["role"], row["spare"]) for row in site.admin.members()["members"]}
    expect_equal("roles", found, {n: ("voter" if n in SITES[name] else "learner", False) for n in site.founders})


@contextlib.contextmanager
def _ordering(site: Site) -> Iterator[dict[str, str]]:
    """Write and read orders almost without pause, so that requests are in flight during each change."""
    orders: dict[str, str] = {}
    stopping = threading.Event()

    def write() -> None:
        with site.client(None, timeout_s=20) as client:
            for value in map(str, itertools.count()):
                client.put(_ORDERS + value, value)
                orders[_ORDERS + value] = value
                expect(client.get(_ORDERS + value) == value, f"order {value} cannot be read")
                if stopping.wait(0.005):
                    return

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield orders
        finally:
            stopping.set()
        writing.result()
