"""The command line: `launcher.py` and the `vaultdb` script. Each command is one function; what it does lives in
vaultdb.cluster, vaultdb.maintenance and vaultdb.client.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from vaultdb.cli.options import Setting
    from vaultdb.cli.program import cli

__all__ = ["Setting", "cli", "main"]


def main(default_config: Path | None = None) -> None:
    """Entry of the `vaultdb` script and of launcher.py, which passes where its own configuration lies."""
    from vaultdb.cli.first_process import fork_if_pid_1

    fork_if_pid_1()
    from vaultdb.cli.console import exit_immediately, sigint_handler
    from vaultdb.runtime.command_line import program

    with sigint_handler(exit_immediately), contextlib.suppress(BrokenPipeError):
        from vaultdb.cli.completion import VARIABLE
        from vaultdb.cli.options import Setting
        from vaultdb.cli.program import cli

        setting = Setting(default_config) if default_config else Setting()
        cli(obj=setting, prog_name=program(), complete_var=VARIABLE)


def __getattr__(name: str) -> Any:
    if name == "Setting":
        from vaultdb.cli.options import Setting

        return Setting
    if name == "cli":
        from vaultdb.cli.program import cli

        return cli
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
