"""Divides costly cases between `make test-long` and `make test-release`, differently for each commit.

Successive runs of CI thus try different cases, and at any one commit, the two targets together run all of them. The
variable ROTATION replaces the commit, in order to repeat a choice.
"""

from __future__ import annotations

import os
import random
from collections.abc import Sequence

import pytest
from _pytest.mark import ParameterSet

from vaultdb.cli.commit import commit


def pin_rotation() -> str:
    """Return the text that determines the choice, and export it, so that workers and nested runs choose alike.

    Uncommitted changes do not affect it.
    """
    os.environ["ROTATION"] = os.environ.get("ROTATION") or commit()[:7] or "0"
    return os.environ["ROTATION"]


def rotating(values: Sequence[int | str], *constants: object, count: int = 1) -> list[ParameterSet]:
    """Return a long case for each value, `count` of which `make test-long` runs. `constants` are further parameters."""
    chosen = random.Random(f"{pin_rotation()} {values}").sample(values, count)
    return [
        pytest.param(
            one, *constants, marks=[pytest.mark.long, pytest.mark.ci if one in chosen else pytest.mark.release]
        )
        for one in values
    ]
