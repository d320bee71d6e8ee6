"""The image and the Debian package depend on the data that Python reads from the system."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

PACKAGING = Path(__file__).parents[2] / "packaging"


@pytest.mark.parametrize("package", ["ca-certificates", "tzdata"])
def test_both_install(package: str) -> None:
    """Without these packages, the certificates of alert receivers cannot be verified, and time zones are
    unavailable.
    """
    image = (PACKAGING / "container" / "Dockerfile").read_text(encoding="utf-8")
    assert package in re.findall(r"apt-get install (.+)", image)[-1].split()
    control = (PACKAGING / "debian" / "control").read_text(encoding="utf-8")
    assert package in re.findall(r"^Depends: (.+)$", control, re.MULTILINE)[0].split(", ")
