"""Plays an operator who restores, cancels, resizes, rolls back and reinstalls a release in a seeded order.

Every pod must return the acknowledged keys or refuse the read. Only a finished restore may go back to its backup, and
after each step, all pods must serve as the members of one cluster.
"""

from __future__ import annotations

import json
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.packaging.kubernetes.cluster import PATIENCE_S, Kubernetes
from tests.packaging.test_kubernetes import check_members, kubernetes, pods, restrict
from tests.packaging.test_kubernetes_restore import INSTALL, STOP, UNINSTALL, UPGRADE, RecordingClient, procedure

__all__ = ["kubernetes"]

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(3600)]

STEPS = ("restore", "restore", "cancel", "resize", "roll_back", "reinstall")
OTHER_SIZE = {1: 3, 3: 1}


class Operator:
    def __init__(self, kubernetes: Kubernetes, rng: random.Random) -> None:
        self._kubernetes, self._rng = kubernetes, rng
        self._client = RecordingClient(kubernetes, secure=False)
        self._replicas, self._steps, self._previous = 3, 0, ""
        self._history: list[tuple[int, int]] = []
        """The number and the replicas of each Helm revision that has served."""

    def take(self, step: str) -> None:
        self._steps += 1
        print(f"Step {self._steps}: {step}, from {self._replicas} replicas", flush=True)
        getattr(self, step)()
        self._kubernetes.wait_until(lambda: self._check_reads() == self._replicas, "all pods serve")
        check_members(self._kubernetes, self._replicas)
        self._client.write(f"step{self._steps}")
        revision = json.loads(self._kubernetes.run("helm get metadata vaultdb --output json"))["revision"]
        self._history.append((revision, self._replicas))
        self._previous = step

    def install(self) -> None:
        self._run(f"{INSTALL} --set secure=false,replicas={self._replicas}")

    def restore(self) -> None:
        self._client.request("/cluster/backup", "-X POST -o backup.tar")
        saved, name = self._client.recorded, f"step{self._steps}"
        self._client.write("discarded")
        self._replicas = OTHER_SIZE[self._replicas]
        script = procedure("id=monday", f"secure=false,replicas={self._replicas},restore.replaceData=true")
        output = self._kubernetes.run(f"{STOP}\n{script.replace('monday', name)}")
        assert f"The restore {name} is finished" in output, output
        self._client.recorded = saved

    def cancel(self) -> None:
        values = f"restore.id=step{self._steps},restore.from=upload,replicas={self._rng.choice([1, 3])}"
        self._run(f"{STOP}\n{UPGRADE} --set {values}")
        self._run(f"{UPGRADE} --set restore.id=,restore.from=,restore.replaceData=false,replicas={self._replicas}")

    def resize(self) -> None:
        self._replicas = OTHER_SIZE[self._replicas]
        self._run(f"{UPGRADE} --set replicas={self._replicas}")

    def roll_back(self) -> None:
        revision, self._replicas = self._rng.choice(self._history[:-1] or self._history)
        self._run(f"helm rollback vaultdb {revision} --timeout {PATIENCE_S}s")

    def reinstall(self) -> None:
        self._run(UNINSTALL)
        self._history.clear()
        if self._previous == "restore":  # The volumes of the replaced cluster start together with the restored one.
            self._replicas = 3
        self.install()

    def _run(self, script: str) -> None:
        """Run a script, and keep reading from all pods meanwhile."""
        threads = ThreadPoolExecutor(1)
        running = threads.submit(self._kubernetes.run, script)
        threads.shutdown(wait=False)

        def is_done() -> bool:
            self._check_reads()
            return running.done()

        self._kubernetes.wait_until(is_done, script)
        running.result()

    def _check_reads(self) -> int:
        """Read all keys from each pod, and return how many pods have answered."""
        answers = 0
        for pod, address in pods(self._kubernetes).items():
            request = f"keys=$(curl -fs --max-time 3 'http://{address}:11000/keys?limit=1000') || keys="
            if address and (text := self._kubernetes.run(f'{request}\nprintf %s "$keys"')):
                found = {item["key"]: item["value"] for item in json.loads(text)["keys"]}
                assert found == self._client.recorded, f"{pod} serves other data"
                answers += 1
        return answers


@pytest.mark.parametrize("seed", [1, 7])
def test_no_pod_serves_replaced_or_empty_data(kubernetes: Kubernetes, seed: int) -> None:
    rng = random.Random(seed)
    with kubernetes.new_namespace(f"operator{seed}", machines=1):
        restrict(kubernetes)
        operator = Operator(kubernetes, rng)
        for step in ("install", *rng.sample(STEPS, len(STEPS))):
            operator.take(step)
