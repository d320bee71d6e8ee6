"""After a clock step, a historical read and a restore both give the true state at a time, or refuse."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.maintenance.archive.test_restore_archive import objects, value_at
from tests.maintenance.archives import START_MS, ArchivedCluster
from tests.storage.databases import flip_byte
from tests.storage.history.test_search import HistoryHarness, moment
from vaultdb.errors import NotFound
from vaultdb.kv import commands
from vaultdb.storage.history import clock_steps
from vaultdb.storage.snapshots.replay import Until

HOUR = 3_600


def answers(tmp_path: Path, errors_s: list[float], base_at: int = 0) -> list[str]:
    """Write revision n at second n, while the clock is off by the nth error. Then look up the times between the writes,
    by a read and by a restore. In both results, "=" is the true state, "?" is a refusal, and "x" is another state.
    """

    def restored(time_ms: int) -> int | None:
        try:
            return value_at(tmp_path / "archive", Until(time_ms=time_ms))
        except NotFound:
            return None

    def marks(find: Callable[[int], object]) -> str:
        found = {second: find(START_MS + 1000 * second + 500) for second in range(1, len(errors_s))}
        return "".join("=" if one == second else "x" if isinstance(one, int) else "?" for second, one in found.items())

    with ArchivedCluster.writing(tmp_path / "archive") as cluster:
        for second, error_s in enumerate(errors_s, 1):
            cluster.behind_ms = START_MS + round(1000 * error_s)
            cluster.write(commands.put([(b"k", b"%d" % second)]))
            if second == base_at:
                cluster.base()
        harness = HistoryHarness(cluster.engine)
        return [marks(lambda time_ms: moment(harness, time_ms)), marks(restored)]


@pytest.mark.long
@pytest.mark.parametrize("base_at", [0, 4])
@pytest.mark.parametrize(
    ("errors_s", "expected"),
    [
        pytest.param([0, 0.3, -0.3, 0, 0.1], "====", id="jitter"),
        pytest.param([0, 0, HOUR, HOUR, 0, 0], "==???", id="briefly ahead"),
        pytest.param([0, 0, -HOUR, -HOUR, -HOUR, 0, 0], "????==", id="briefly behind"),
        pytest.param([0, 0, -HOUR, -HOUR, -HOUR], "????", id="still behind"),
        pytest.param([0, 0, -3, -3, 0, 0], "???==", id="slightly behind"),
        pytest.param([0, *[-6] * 9, 0, 0], "?????????==", id="behind for longer than the step"),
        pytest.param([0, *[6] * 8, *[0] * 7], "=?????????????=", id="ahead for longer than the step"),
    ],
)
def test_a_time_is_exact_or_refused(tmp_path: Path, errors_s: list[float], expected: str, base_at: int) -> None:
    assert answers(tmp_path, errors_s, base_at) == [expected, expected]


@pytest.mark.long
def test_a_lasting_correction_affects_only_the_times_around_it(tmp_path: Path) -> None:
    """Later times are taken as the corrected clock showed them, so they differ from those of the first clock."""
    assert answers(tmp_path, [*[0] * 5, *[-3] * 9])[0] == "==???xxxxxxxx"


@pytest.mark.long
def test_downtime_long_after_a_correction_is_not_taken_for_a_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clock_steps, "HORIZON_MS", 9_000)
    assert [one[1] for one in answers(tmp_path, [0, *[-6] * 17, HOUR])] == ["x", "x"]


def test_later_damage_does_not_prevent_a_restore_by_time(tmp_path: Path) -> None:
    answers(tmp_path, [0] * 4)
    flip_byte(objects(tmp_path / "archive", "log")[2], 100)
    assert value_at(tmp_path / "archive", Until(time_ms=START_MS + 1_500)) == 1
