"""A short run of the chaos preset with TLS, rotating tokens and callers that cancel."""

from __future__ import annotations

import pytest

from tests.system.harnesses import measure

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.ci]


def test_every_outcome_is_as_the_manual_says() -> None:
    measure("secure-clients", "--seconds", "15")
