"""Set-up of the packaging tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest


@pytest.fixture(scope="module", autouse=True)
def _uncompressed_packages() -> Iterator[None]:
    """Build Debian packages without compression, which would take longer than the rest of the build."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DPKG_DEB_COMPRESSOR_TYPE", "none")
        yield
