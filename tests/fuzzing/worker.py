"""Fuzzes one target, guided by its coverage of vaultdb. `python -m tests.fuzzing` starts these workers.

python -m tests.fuzzing.worker TARGET [LIBFUZZER_OPTION | DIRECTORY]...
"""

from __future__ import annotations

import sys

import atheris
import pytest


def main() -> None:
    with atheris.instrument_imports(include=["vaultdb"]):
        from tests.fuzzing.table import TARGETS
        from tests.time_slices import expire_after
        from vaultdb.config import LoggingSettings
        from vaultdb.runtime import logs
    logs.configure(LoggingSettings(level="error", format="console"))
    expire_after(pytest.MonkeyPatch(), 100)
    atheris.Setup([sys.argv[0], *sys.argv[2:]], TARGETS[sys.argv[1]].check)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
