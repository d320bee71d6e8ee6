"""The command line: `launcher.py` and the `vaultdb` script. Each command is one function, which leaves the work to
vaultdb.client, vaultdb.files, vaultdb.cluster or vaultdb.maintenance.

    program.py                           the table of all commands, which are imported on demand
    data/, admin/, transfer/             the commands: keys and values, operations, import and export
    options.py, connection.py            how a command finds its cluster
    admin_client.py                      the ClusterAdmin for a configuration
    console.py, output.py                errors, exit statuses and signals; printing of keys and values
    durations.py, moments.py, paths.py   types of arguments
    completion.py, commit.py             shell completion and `--version`
    first_process.py, auto_rebuild.py    running as PID 1, and the processes of an automatic rebuild
"""

from __future__ import annotations

import atexit
import contextlib
import gc
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from vaultdb.cli.options import Setting
    from vaultdb.cli.program import cli

__all__ = ["Setting", "cli", "main"]


def main(default_config: Path | None = None) -> None:
    """Run the command line. launcher.py passes the path of its own configuration as `default_config`."""
    from vaultdb.cli.first_process import fork_if_pid_1

    fork_if_pid_1()
    atexit.register(gc.freeze)  # skips the final garbage collection, which takes a fifth of a short command's time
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
