"""The disasters of the drill. Each one starts and ends with three healthy voters and an archiver."""

from __future__ import annotations

import random
import re
from collections.abc import Callable
from datetime import UTC, datetime

from bench.faults.drill.desk import LIMITS, Desk
from bench.faults.drill.records import DrillFailed, Write, expect, expect_equal
from bench.faults.drill.site import LEARNER, ROOT_TOKEN, VOTERS, Site
from vaultdb.runtime.clock import sleep_ms

_CLOCK_STEPS_S = (-3600, -20, 20, 3600)
_MARGIN_MS = 300
"""The distance between a chosen time and the writes around it. It exceeds the precision of recorded times."""


class Drill:
    """Causes disasters, and repairs them as an operator who follows the manual."""

    def __init__(self, site: Site, desk: Desk, rng: random.Random) -> None:
        self._site, self._desk, self._rng = site, desk, rng
        self._has_clock_stepped = False
        self._was_token_refused = False
        self._token_options: list[str] = []

    def run(self, name: str) -> None:
        """Go through one disaster, and then compare everything. Raises DrillFailed, TimeoutError or VaultError."""
        site = self._site
        self._token_options = self._rng.choice([[], ["--keep-tokens"]])
        self._was_token_refused = False
        site.admin.limit_role("trader", {"writes": self._rng.randrange(10_000, 20_000)})
        access = site.access()
        DISASTERS[name](self)
        site.cli(VOTERS[0], "status", "--wait", "120")
        expect_equal("roles and tokens", site.access(), access)
        self._desk.check(was_token_refused=self._was_token_refused)

    # The disasters.

    def wrong_delete(self) -> None:
        site, desk = self._site, self._desk
        before, limits = desk.set_limit(), desk.limits()
        site.wait_until_archived(desk.write(dict.fromkeys(limits)))
        source = self._rng.choice([[], ["--archive", site.archive]])
        output = site.cli(VOTERS[0], "revert", LIMITS, "--to", str(before), "--yes", *source, token="desk")
        desk.record(_number(r"(?m)^(\d+)$", output), Write(limits))

    def lost_node(self) -> None:
        node = self._rng.choice(VOTERS)
        self._site.destroy([node])
        self._desk.set_limit()
        self._site.cli(node, "rebuild", f"node{node}")

    def lost_majority(self) -> None:
        """One node stops early, and another is lost. The operator first tries the one that has missed a write."""
        site = self._site
        behind, lost, best = self._rng.sample(VOTERS, len(VOTERS))
        site.terminate(behind)
        acknowledged = self._desk.set_limit()
        site.destroy([lost])
        site.kill_archiver()
        site.wait_for_cut_off(best)
        self._expect_refusal(behind, f"node{best}")
        site.destroy([behind])
        output = self._recover(best, acknowledged)
        site.run(best)
        self._resume(best, output)
        for node in (behind, lost):
            site.run(node)
        site.wait_until_up([behind, lost])
        for node in (behind, lost):
            site.cli(node, "add", f"node{node}")

    def lost_site_with_learner(self) -> None:
        """The operator first tries to recover the learner while the cluster still works."""
        site, via = self._site, self._rng.choice(VOTERS)
        site.join_with_token(LEARNER, via)
        site.terminate(LEARNER)
        self._expect_refusal(LEARNER, "node")
        site.join(LEARNER, via)
        replicated = self._desk.set_limit()
        site.wait_until_applied(LEARNER)
        self._lose_site()
        site.wait_for_cut_off(LEARNER)
        output = self._recover(LEARNER, replicated)
        site.join(LEARNER, via)
        self._resume(LEARNER, output)
        for node in VOTERS:
            site.join_with_token(node, LEARNER)
            site.cli(LEARNER, "promote", f"node{node}")
        site.cli(LEARNER, "remove", f"node{LEARNER}")
        site.destroy([LEARNER])

    def lost_site(self) -> None:
        self._site.wait_until_archived(self._desk.set_limit())
        self._lose_site()
        self._restore_latest()

    def empty_start(self) -> None:
        """The site is lost, and the new machines and an archiver are started before anything has been restored."""
        site = self._site
        site.wait_until_archived(self._desk.set_limit())
        self._lose_site()
        site.start()
        self._was_token_refused = True
        site.start_archiver(VOTERS[0], ROOT_TOKEN)
        self._lose_site()
        self._restore_latest()

    def earlier_moment(self) -> None:
        self._restore_moment(*self._moment())

    def second_restore(self) -> None:
        """The operator restores a revision, lets the clients write, and then restores the same revision again."""
        site, revision = self._site, self._desk.set_limit()
        timeline = site.timeline
        for _ in range(2):
            self._desk.wait_for_progress()
            site.wait_until_archived(self._desk.set_limit())
            self._lose_site()
            site.timeline = timeline
            self._restore(range(revision, revision + 1), str(revision))

    def clock_step(self) -> None:
        """The nodes' clocks are wrong for a moment. The operator restores a time shortly before or after that."""
        before = self._moment()
        self._has_clock_stepped = True
        self._site.clock.set_ahead(self._rng.choice(_CLOCK_STEPS_S))
        self._desk.set_limit()
        self._desk.wait_for_progress()
        self._site.clock.set_ahead(0)
        self._restore_moment(*self._rng.choice([before, self._moment()]))

    # The remedies.

    def _lose_site(self) -> None:
        self._site.kill_archiver()
        self._site.destroy(VOTERS)

    def _expect_refusal(self, node: int, culprit: str) -> None:
        done = self._site.attempt(node, "recover", "--yes", "--from", str(self._site.data_of(node)))
        expect(done.returncode == 1 and f"Error: {culprit}" in done.stdout, f"recover did not refuse: {done.stdout}")

    def _recover(self, node: int, at_least: int) -> str:
        """Stop and recover a node that has the revision `at_least`, and return the command's output."""
        site = self._site
        site.terminate(node)
        output = site.cli(node, "recover", "--yes", "--from", str(site.data_of(node)), *self._token_options)
        revision = _number(r"\(revision (\d+)\)", output)
        expect(revision >= at_least, f"revision {at_least} was not recovered: {output}")
        self._desk.roll_back(revision, _number(r"next revision is (\d+)", output), None)
        return output

    def _moment(self) -> tuple[range, str]:
        """Return the revisions that may have been current at a certain time, and that time."""
        first = self._desk.set_limit()
        sleep_ms(_MARGIN_MS)
        time = datetime.now(UTC).isoformat(timespec="milliseconds")
        sleep_ms(_MARGIN_MS)
        return range(first, self._desk.set_limit()), time

    def _restore_moment(self, revisions: range, time: str) -> None:
        self._desk.wait_for_progress()
        self._site.wait_until_archived(self._desk.set_limit())
        self._lose_site()
        self._restore(revisions, time)

    def _restore_latest(self) -> None:
        last = self._site.archived()
        self._restore(range(last, last + 1), None)

    def _restore(self, revisions: range, at: str | None) -> None:
        """Restore each voter on its own host, and start them. The result must be one of `revisions`."""
        site, options = self._site, {} if at is None else {"--at": at}

        def command(node: int) -> list[str]:
            words = [word for option in options.items() for word in option]
            return ["restore", site.archive, "--node", f"node{node}", *words, *self._token_options]

        while (done := site.attempt(VOTERS[0], *command(VOTERS[0]))).returncode:
            advised = options | self._advice(done.stdout.rpartition("Error:")[2], revisions)
            expect(advised != options, f"restore failed without usable advice: {done.stdout}")
            options = advised
        output = done.stdout
        revision = _number(r"\(revision (\d+)\)", output)
        expect(revision in revisions, f"the restored revision is not in {revisions}: {output}")
        self._desk.roll_back(revision, _number(r"next revision is (\d+)", output), _number(r"([\d,]+) keys?", output))
        for node in VOTERS[1:]:
            site.cli(node, *command(node))
        site.start()
        self._resume(VOTERS[0], output)

    def _advice(self, error: str, revisions: range) -> dict[str, str]:
        """Return the options that an error message of `restore` asks for."""
        if bump := re.search(r"--bump-revisions (\d+)", error):
            return {"--bump-revisions": bump[1]}
        if "--timeline" in error:
            return {"--timeline": self._site.timeline}
        return {"--at": str(revisions.start)} if "clock" in error and self._has_clock_stepped else {}

    def _resume(self, node: int, output: str) -> None:
        """Give a new cluster its tokens and an archiver. `output` is that of the command that created it."""
        self._site.wait_until_ready(node)
        if not self._token_options:
            self._was_token_refused = True
            expect(not self._site.admin.tokens()["tokens"], "tokens were kept without --keep-tokens")
            self._site.recreate_tokens(node, output)
        parent, self._site.timeline = self._site.timeline, self._site.start_archiver(node)
        listed = self._site.cli(node, "archive", "list").partition(f"Timeline {self._site.timeline}")[2]
        expect(f"parent {parent}" in listed, f"the new timeline's parent is not {parent}: {listed}")


def _number(pattern: str, output: str) -> int:
    if (found := re.search(pattern, output)) is None:
        raise DrillFailed(f"the output does not match {pattern}: {output}")
    return int(found[1].replace(",", ""))


DISASTERS: dict[str, Callable[[Drill], None]] = {
    "wrong-delete": Drill.wrong_delete,
    "lost-node": Drill.lost_node,
    "lost-majority": Drill.lost_majority,
    "learner": Drill.lost_site_with_learner,
    "lost-site": Drill.lost_site,
    "empty-start": Drill.empty_start,
    "earlier-moment": Drill.earlier_moment,
    "second-restore": Drill.second_restore,
    "clock-step": Drill.clock_step,
}
