"""Puts a secure cluster with an archive through several disasters in a row, and repairs each as the manual describes.

    python -m bench drill --seed 7
    python -m bench drill --two-sites

Writers, a mirror, a consumer, a lock and a retention rule stay active. After each disaster, the keys, the retained
history, the tape, the roles and the tokens must match the clients' records up to the revision that the command printed,
and no revision may be used twice. The seed selects the disasters and their details, but not the timing. Several seeds
can run side by side.
"""

from __future__ import annotations

import logging
import os
import random
import shutil
import traceback
from collections.abc import Sequence
from pathlib import Path

from bench.faults.drill.desk import RETAINED, Desk
from bench.faults.drill.disasters import DISASTERS, Drill
from bench.faults.drill.records import DrillFailed
from bench.faults.drill.site import VOTERS, Site
from bench.faults.drill.two_sites import TwoSites, check_restore, switch_and_fail_back
from bench.harness import results
from bench.harness.results import CampaignResult
from vaultdb.errors import VaultError
from vaultdb.net import tokens


def campaign(names: Sequence[str], seed: int, evidence: Path | None, *, has_standby: bool = False) -> CampaignResult:
    """Go through the named disasters until one fails. The logs and the archive are then copied to `evidence`."""
    with TwoSites() if has_standby else Site() as site:
        try:
            return CampaignResult(_run(site, names, random.Random(seed)), [], seed)
        except (DrillFailed, TimeoutError, VaultError):
            if evidence is not None:
                site.kill_archiver()
                shutil.copytree(site.directory, evidence, ignore=shutil.ignore_patterns("host*"), dirs_exist_ok=True)
            return CampaignResult({}, [traceback.format_exc()], seed)


def _run(site: Site, names: Sequence[str], rng: random.Random) -> dict[str, float]:
    site.wait_until_ready(*VOTERS)
    site.admin.set_role("trader", {"read": [""], "write": [""]})
    site.create_token("desk", role="trader")
    site.admin.limit_token("desk", {"connections": 500})
    site.create_token("host", may=["members", "metrics"])
    site.create_token("archiver", may=["archive"])
    site.timeline = site.start_archiver(VOTERS[0])
    os.environ.pop(tokens.VARIABLE, None)
    os.environ["VAULTDB_TOKEN_FILE"] = str(site.token_file("desk"))
    with site.client(None, timeout_s=20) as client, site.client(site.token, timeout_s=120) as operator:
        operator.set_retention(RETAINED)  # The rule is newer than the first base backup.
        desk = Desk(client, operator)
        with desk.running():
            desk.check(was_token_refused=False)
            drill = Drill(site, desk, rng)
            for name in names:
                print(name, flush=True)
                drill.run(name)
            orders = switch_and_fail_back(site, desk) if isinstance(site, TwoSites) else {}
        if isinstance(site, TwoSites):
            check_restore(site, desk, orders)
    site.digests(among=VOTERS)
    site.kill_archiver()
    site.cli(VOTERS[0], "backup", "verify", site.archive)
    writes = len(desk.records.writes)
    return {
        "disasters": len(names),
        "writes": writes + len(orders),
        "writes_rolled_back": writes - len(desk.records.surviving()),
    }


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--disasters", type=int, default=3, metavar="N", help="how many to draw; default: 3")
    parser.add_argument("--only", nargs="+", choices=DISASTERS, help="run these in order, instead of drawing any")
    parser.add_argument("--evidence", type=Path, metavar="DIR", help="where a failed run leaves its logs and archive")
    parser.add_argument("--two-sites", action="store_true", help="switch to a standby site and back, without disasters")
    arguments = results.parse(parser)
    logging.getLogger("vaultdb.client").setLevel(logging.ERROR)  # It would report every outage.
    if arguments.two_sites:
        return results.report(campaign([], arguments.seed, arguments.evidence, has_standby=True), arguments.json)
    names = arguments.only or random.Random(f"order {arguments.seed}").choices([*DISASTERS], k=arguments.disasters)
    return results.report(campaign(names, arguments.seed, arguments.evidence), arguments.json)
