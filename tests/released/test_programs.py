"""Scripts, configuration files and programs that were written for a release keep working."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.released import commands, configurations, surface
from tests.released.documents import differences
from tests.released.releases import COMMANDS, CONFIG_FILES, CONFIGURATION, NAMES, RELEASES, SIGNATURES, read

pytestmark = pytest.mark.parametrize("release", RELEASES, ids=NAMES)


def assert_none(faults: Iterator[str]) -> None:
    found = list(faults)
    assert not found, "\n".join(found)


def test_every_command_still_accepts_its_released_arguments(release: Path) -> None:
    assert_none(commands.usage_faults(read(release, COMMANDS)["usage"]))


def test_exit_codes_keep_their_meaning(release: Path) -> None:
    assert_none(differences(read(release, COMMANDS)["exit_codes"], commands.exit_codes()))


@pytest.mark.long
@pytest.mark.system
def test_commands_end_as_before_with_the_same_fields(release: Path) -> None:
    recorded = read(release, COMMANDS)
    for name, (start_cluster, _) in commands.CLUSTERS.items():
        if name in recorded:
            with start_cluster() as cluster:
                assert_none(commands.run_faults(recorded[name], commands.places_of(cluster)))


def test_configuration_keeps_its_meaning(release: Path) -> None:
    for load in read(release, CONFIGURATION):
        now = configurations.load_values(release / CONFIG_FILES, load)
        assert_none(f"{load['file']}: {message}" for message in differences(load["values"], now))


def test_what_programs_import_can_be_called_as_before(release: Path) -> None:
    assert_none(surface.faults(read(release, SIGNATURES)))
