"""python -m tests.fuzzing.worker TARGET [OPTION OF LIBFUZZER | DIRECTORY]...: one target, guided by the parts of
vaultdb that an input reaches. `python -m tests.fuzzing` starts these.
"""

from __future__ import annotations

import sys

import atheris


def main() -> None:
    with atheris.instrument_imports(include=["vaultdb"]):
        from tests.fuzzing.table import TARGETS
        from vaultdb.config import LoggingSettings
        from vaultdb.runtime import logs
    logs.configure(LoggingSettings(level="error", format="console"))
    atheris.Setup([sys.argv[0], *sys.argv[2:]], TARGETS[sys.argv[1]].check)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
