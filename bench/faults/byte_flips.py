"""Flips one byte after another in the files of a node, and checks that no client ever gets a wrong value because of it.

    python -m bench byte-flips [--flips 200] [--seed S] [--nodes 3] [--kinds log sst ...]

For each flip a random node is killed or stopped, one byte in one of its files is changed, and the node is started again
under load. The kind of file is drawn first: log segment, SST, MANIFEST or CURRENT, other files of RocksDB, snapshots,
or the node's identity. Then every key is read from that node alone (stale reads), its whole state is hashed, and the
hash is compared with those of the other nodes. The node must either have only right values, or refuse or exit and name
what is damaged. The cluster keeps serving meanwhile. Afterwards the node is repaired: the first of each kind with
`launcher.py rebuild`, the others by restoring the byte. At the end the same number of bytes is changed in a backup,
whose files are those of a snapshot: it must be refused, or hold the same state. The exit status is 0 only if no wrong
value was served, no acknowledged write was lost, no node ended up in any third state, and every refusal named the
damaged file, or the database that it belongs to, or said that the state is too old.

Planted bugs that this test caught: a damaged record that ends the log instead of the process; log
checksums that are not compared.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import signal
from collections import Counter
from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from bench.harness import results
from bench.harness.cluster import LocalCluster, is_still_starting
from bench.harness.results import CampaignResult
from bench.load.ledger import Ledger
from bench.load.steady import running
from vaultdb.client.http import Connection
from vaultdb.cluster import processes, view
from vaultdb.cluster.launcher import node_control
from vaultdb.config import load
from vaultdb.errors import CorruptData, Unavailable, Unknown
from vaultdb.limits import KIB
from vaultdb.maintenance import verify
from vaultdb.runtime.checkpoint import MANIFEST_NAME
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

SETTINGS = {
    "log.segment_bytes": str(128 * KIB),
    "storage.memtable_bytes": str(128 * KIB),
    "storage.flush_interval_ms": "2000",
}
FIXED_KEYS = 1_500
_VALUE_BYTES = 200
_RECENT_BYTES = 16 * KIB
_SETTLES_WITHIN_MS = 30_000
_STOPS_WITHIN_MS = 10_000
_POLL_MS = 20
_RAW = (("Accept", "application/octet-stream"),)
_OLDER_STATE_MESSAGE = "the database is at log index"

KINDS = {
    "log": ("log/*.log",),
    "sst": ("db/*.sst",),
    "manifest": ("db/MANIFEST-*", "db/CURRENT"),
    "database": ("db/OPTIONS-*", "db/IDENTITY", "db/rocksdict-config.json"),
    "snapshot": ("checkpoints/*/*", "received/*/*"),
    "identity": ("identity.json",),
}


class FlipOutcome(StrEnum):
    """How a node, or the verification of a backup, reacted to a flipped byte."""

    REFUSED = "refused"
    """The node did not start, or exited while it was being read, and reported the reason."""
    OLDER = "older"
    """The node refused to start because its database opened in an older state, and its log no longer has the entries
    that follow that state.

    If the length of a record in a MANIFEST is damaged, RocksDB treats the record as a torn write, opens the state
    before it and starts a new MANIFEST. Restoring the byte therefore does not help. If the log still has the entries,
    the flip is harmless.
    """
    SILENCED = "silenced"
    """The node runs, but the others ignore it because it lacks entries that it had acknowledged."""
    HARMLESS = "harmless"
    """All values are correct, and the node has the same state as the others."""
    WRONG = "WRONG"
    """A wrong value was served."""
    STUCK = "STUCK"
    """The node neither served nor exited with an error message."""


class Damage(NamedTuple):
    """One changed byte in a file, with its value before and after the change."""

    path: Path
    offset: int
    before: int
    after: int

    def is_present(self) -> bool:
        """Return whether the file still has the changed byte at its offset. It may have been replaced since."""
        with contextlib.suppress(OSError), open(self.path, "rb") as file:
            file.seek(self.offset)
            return file.read(1) == bytes([self.after])
        return False

    def write(self, value: int) -> None:
        with open(self.path, "r+b") as file:
            file.seek(self.offset)
            file.write(bytes([value]))


def _flip_byte(path: Path, start: int, end: int, rng: random.Random) -> Damage:
    """Change one byte of the file in [start, end)."""
    offset = rng.randrange(start, end)
    before = path.read_bytes()[offset]
    damage = Damage(path, offset, before, before ^ rng.randrange(1, 256))
    damage.write(damage.after)
    return damage


class NodeFlips:
    """Flips bytes in the files of stopped nodes, one at a time, and repairs each node afterwards."""

    def __init__(self, cluster: LocalCluster, seed: int, kinds: Sequence[str]) -> None:
        self._cluster = cluster
        self._kinds = kinds
        self._generator = random.Random(seed)
        overrides = [f"{name}={value}" for name, value in SETTINGS.items()]
        self._config = load(cluster.config_path, environment={}, overrides=overrides)
        self._fixed = {f"fixed/{n}": f"{n:08}" * (_VALUE_BYTES // 8) for n in range(FIXED_KEYS)}
        self.ledger = Ledger(cluster, self._generator, writers=3, pause_s=0.01)
        self.rebuilt: Counter[str] = Counter()
        self.vague_refusals = 0
        """The number of times that a node refused to run with an error message that named neither the damaged file nor
        its directory.
        """

    def prepare(self) -> None:
        """Write the keys that are read back after each flipped byte. There are enough of them to end up in the log and
        in every level of RocksDB.
        """
        for node, key in enumerate(self._fixed):
            reply = self._cluster.put(node % self._cluster.nodes, key, self._fixed[key])
            if reply.status != 200:
                raise Unavailable(f"{key} was not written: {reply.status}")
        self._cluster.digests()

    def flip(self, number: int) -> tuple[str, FlipOutcome, list[str]]:
        """Stop a node, flip one byte, restart and repair the node. Return the kind of file, the outcome and any
        violations.
        """
        node = self._generator.randrange(self._cluster.nodes)
        self.ledger.nodes = [other for other in range(self._cluster.nodes) if other != node]
        violations: list[str] = []
        with running(self.ledger):
            goal = self._cluster.status(self.ledger.nodes[0])["commit_index"]
            self._stop(node)
            kind, damage = self._damage(node)
            outcome, message = self._start_and_read(node, goal)
        if outcome is FlipOutcome.HARMLESS and (
            differences := self._cluster.differing_states(within_ms=_SETTLES_WITHIN_MS)
        ):
            outcome, message = FlipOutcome.WRONG, differences[0]
        name = damage.path.relative_to(self._cluster.directory)
        print(f"flip {number:3}  {kind:8} {name} at {damage.offset}: {outcome}{message and ': '}{message}", flush=True)
        if outcome in (FlipOutcome.WRONG, FlipOutcome.STUCK):
            violations.append(f"{name} at {damage.offset}: {outcome}: {message}")
        # RocksDB may blame the wrong file: it reports unreadable table properties as a damaged MANIFEST.
        if (
            outcome is FlipOutcome.REFUSED
            and damage.path.name not in message
            and f"{damage.path.parent} is damaged" not in message
        ):
            self.vague_refusals += 1
        try:
            self._repair(node, kind, damage, outcome)
        except (Unavailable, TimeoutError) as error:
            return kind, outcome, [*violations, f"{name} at {damage.offset}: node{node} was not repaired: {error}"]
        return kind, outcome, violations + self._check()

    def _stop(self, node: int) -> None:
        """Stop the node with kill -9 or, just as often, cleanly. After a clean stop the log has no torn end, and
        RocksDB has everything that was applied.
        """
        config = self._config.node(node)
        if self._generator.random() < 0.5:
            node_control.kill(config)
            return
        running_now = [identity for identity in processes.of_node(config) if identity.is_alive()]
        for identity in processes.of_node(config, "supervisor"):
            identity.signal(signal.SIGTERM)
        if left := processes.wait_until_gone(running_now, _STOPS_WITHIN_MS):
            raise TimeoutError(f"node{node} did not stop: {left}")

    def _damage(self, node: int) -> tuple[str, Damage]:
        rng = self._generator
        directory = self._config.node(node).data_dir
        files = {
            kind: sorted(path for glob in KINDS[kind] for path in directory.glob(glob) if path.stat().st_size)
            for kind in self._kinds
        }
        kind = rng.choice([kind for kind, found in files.items() if found])
        is_recent = rng.random() < 0.5  # new data is read when the node starts, old data may never be read again
        found = files[kind]
        path = found[-1] if is_recent else rng.choices(found, [path.stat().st_size for path in found])[0]
        content = path.read_bytes().rstrip(b"\0") or b"\0"  # zero padding at the end of a log holds no data
        start = max(0, len(content) - _RECENT_BYTES) if is_recent else 0
        return kind, _flip_byte(path, start, len(content), rng)

    def _start_and_read(self, node: int, goal: int) -> tuple[FlipOutcome, str]:
        """Start the node, wait until it has applied the log index `goal`, and read from it all keys that were written
        at the start of the run.

        Returns the outcome, and the node's error message or the wrong values.
        """
        config = self._config.node(node)
        try:
            node_control.restart(self._config, config)
        except Unavailable as error:
            if not (is_still_starting(error) and self._serves_later(node)):
                notice = view.probe_node(config).notice
                return (FlipOutcome.SILENCED, notice) if notice else self._outcome_of_exit(node, str(error))
        violations: list[str] = []
        try:
            self._wait_until_applied(node, goal)
            asyncio.run(self._read_all(node, violations))
            self._wait_until_scrubbed(node)
            digest = self._cluster.request(node, "GET", "/digest", timeout_s=30.0)
            error_message = "" if digest.status == 200 else f"/digest answered {digest.status}: {digest.body.decode()}"
        except (Unavailable, Unknown, TimeoutError) as error:
            error_message = str(error)
        if violations:  # a wrong value counts even if the node exited afterwards
            return FlipOutcome.WRONG, "; ".join(violations[:3])
        if notice := view.probe_node(config).notice:
            return FlipOutcome.SILENCED, notice
        return self._outcome_of_exit(node, error_message) if error_message else (FlipOutcome.HARMLESS, "")

    def _serves_later(self, node: int) -> bool:
        """Wait for a node that is slow to start, and return whether it serves. Stale reads would not show that, since a
        node that never becomes ready answers them too.
        """
        deadline_ns = deadline_after_ms(_SETTLES_WITHIN_MS)
        while True:
            seen = view.probe_node(self._config.node(node))
            if seen.serves or seen.notice or seen.failure or ms_until(deadline_ns) <= 0:
                return seen.serves
            sleep_ms(_POLL_MS)

    def _outcome_of_exit(self, node: int, otherwise: str) -> tuple[FlipOutcome, str]:
        """Return the outcome for a node that does not serve.

        The node must exit soon and report why. If it does not, the outcome is STUCK with the message `otherwise`.
        """
        config = self._config.node(node)
        deadline_ns = deadline_after_ms(_SETTLES_WITHIN_MS)
        while ms_until(deadline_ns) > 0:
            seen = view.probe_node(config)
            if seen.failure and seen.supervisor is None:
                return FlipOutcome.OLDER if _OLDER_STATE_MESSAGE in seen.failure else FlipOutcome.REFUSED, seen.failure
            sleep_ms(_POLL_MS)
        return FlipOutcome.STUCK, otherwise

    def _wait_until_applied(self, node: int, goal: int) -> None:
        deadline_ns = deadline_after_ms(_SETTLES_WITHIN_MS)
        while (self._cluster.status(node)["applied_index"] or 0) < goal:
            if ms_until(deadline_ns) < 0:
                raise TimeoutError(f"node{node} did not apply index {goal} within {_SETTLES_WITHIN_MS} ms")
            sleep_ms(_POLL_MS)

    async def _read_all(self, node: int, violations: list[str]) -> None:
        """Read from the node every key that was written at the start of the run, and append a message to `violations`
        for each wrong value.

        Raises Unavailable or Unknown if the node stops serving.
        """
        connection = Connection("127.0.0.1", self._cluster.base_port + node)
        for key, value in self._fixed.items():
            response = await connection.request("GET", f"/key/{key}?consistency=stale", headers=_RAW)
            if response.status not in (200, 404):
                raise Unavailable(f"{key}: {response.status}: {response.body.decode()}")
            if response.status == 404 or response.body.decode() != value:
                violations.append(f"{key} is {response.body.decode()[:16]!r}")
        connection.close()

    def _wait_until_scrubbed(self, node: int) -> None:
        """Wait until the node has verified its whole database. Neither reads nor the state hash cover the history."""
        deadline_ns = deadline_after_ms(_SETTLES_WITHIN_MS)
        while not ((storage := self._cluster.status(node)["storage"]) and storage["scrub"]["passes_total"]):
            if ms_until(deadline_ns) < 0:
                raise TimeoutError(f"node{node} did not verify its database within {_SETTLES_WITHIN_MS} ms")
            sleep_ms(_POLL_MS)

    def _repair(self, node: int, kind: str, damage: Damage, outcome: FlipOutcome) -> None:
        """Repair the node. Returns when all nodes serve and have the same state."""
        if outcome is FlipOutcome.HARMLESS:
            if damage.is_present():
                damage.write(damage.before)
            return
        if outcome is FlipOutcome.REFUSED and self.rebuilt[kind]:
            if damage.is_present():
                damage.write(damage.before)
            node_control.restart(self._config, self._config.node(node))
        else:
            self._cluster.launch("rebuild", f"node{node}", "--force", "--discard")
            self.rebuilt[kind] += 1
        self._cluster.digests(within_ms=_SETTLES_WITHIN_MS)

    def _check(self) -> list[str]:
        """Check that no write that was acknowledged since the previous check is lost. Return a message for each lost
        write, and for each wrong value that was read in the meantime.
        """
        self.ledger.nodes = list(range(self._cluster.nodes))
        violations = [*self.ledger.violations, *self.ledger.check()]
        self.ledger.violations = []
        return violations


class BackupFlips:
    """Flips one byte at a time in a backup, verifies the backup, and restores the byte."""

    def __init__(self, cluster: LocalCluster, seed: int) -> None:
        self._generator = random.Random(seed)
        self._directory = cluster.directory / "backup"
        cluster.launch("backup", str(self._directory))
        self._digest = self._verify()

    def _verify(self) -> str:
        """Verify the backup and return its state hash. Raises CorruptData if it is damaged."""
        manifest = verify.load(self._directory)
        verify.check_files(self._directory, manifest, lambda _bytes: None)
        return verify.check_state(self._directory, manifest, lambda _keys: None).digest

    def flip(self) -> tuple[FlipOutcome, str]:
        """Flip one byte. Return the outcome, and a message if it is a violation."""
        path = self._generator.choice([path for path in sorted(self._directory.iterdir()) if path.stat().st_size])
        damage = _flip_byte(path, 0, path.stat().st_size, self._generator)
        try:
            if self._verify() == self._digest:
                return FlipOutcome.HARMLESS, ""
            return FlipOutcome.WRONG, f"{path.name} at {damage.offset}: another state"
        except CorruptData as error:
            # if the manifest is damaged, the error may name any file that it lists
            is_named = path.name in str(error) or path.name == MANIFEST_NAME
            return FlipOutcome.REFUSED, "" if is_named else f"{path.name} is not named: {error}"
        finally:
            damage.write(damage.before)


def campaign(flips: int, seed: int, nodes: int, kinds: Sequence[str]) -> CampaignResult:
    outcomes: Counter[tuple[str, FlipOutcome]] = Counter()
    violations: list[str] = []
    with LocalCluster(nodes, settings=SETTINGS) as cluster:
        run = NodeFlips(cluster, seed, kinds)
        run.prepare()
        for number in range(1, flips + 1):
            kind, outcome, found = run.flip(number)
            outcomes[kind, outcome] += 1
            violations += found
            if found:
                break
        if not violations:
            backup = BackupFlips(cluster, seed)
            for _ in range(flips):
                outcome, message = backup.flip()
                outcomes["backup", outcome] += 1
                violations += [message] if message else []
    print(f"{'':8} " + " ".join(f"{outcome:>9}" for outcome in FlipOutcome))
    for kind in [kind for kind in (*KINDS, "backup") if any(kind == other for other, _ in outcomes)]:
        print(f"{kind:8} " + " ".join(f"{outcomes[kind, outcome]:9}" for outcome in FlipOutcome))
    totals: Counter[FlipOutcome] = Counter()
    for (_, outcome), count in outcomes.items():
        totals[outcome] += count
    figures = {
        "flips": outcomes.total(),
        "harmless": totals[FlipOutcome.HARMLESS],
        "noticed": totals[FlipOutcome.REFUSED] + totals[FlipOutcome.OLDER] + totals[FlipOutcome.SILENCED],
        "wrong_values": totals[FlipOutcome.WRONG],
        "writes_acknowledged": run.ledger.acknowledged,
        "nodes_rebuilt": run.rebuilt.total(),
    }
    if run.vague_refusals:
        violations.append(f"{run.vague_refusals} refusals did not name the damaged file")
    return CampaignResult(figures, violations, seed)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--flips", type=int, default=200)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=list(KINDS))
    arguments = results.parse(parser)
    return results.report(campaign(arguments.flips, arguments.seed, arguments.nodes, arguments.kinds), arguments.json)
