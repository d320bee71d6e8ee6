"""The image and the Debian package depend on the data that Python reads from the system."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

PACKAGING = Path(__file__).parents[2] / "packaging"


@pytest.mark.parametrize("package", ["ca-certificates", "tzdata"])
def test_both_install(package: str) -> None:
    """Without these, the certificate of an alert's receiver cannot be verified, and no time zone is known."""
    image = (PACKAGING / "container" / "Dockerfile").read_text(encoding="utf-8")
    assert package in re.findall(r"apt-get install (.+)", image)[-1].split()
    control = (PACKAGING / "debian" / "control").read_text(encoding="utf-8")
    assert package in re.findall(r"^Depends: (.+)$", control, re.MULTILINE)[0].split(", ")
