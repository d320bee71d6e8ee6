"""Start, watch and stop a VaultDB cluster on this machine: `python launcher.py --help`.

You can start it with Python 3.6 or later, because requirements/environment.py switches to a supported Python that has
the required packages. This file must remain valid in Python 2, so that it can report that the interpreter is too old.
"""

import os
import signal
import sys

if __name__ == "__main__":
    if signal.getsignal(signal.SIGINT) != signal.SIG_IGN:
        # Exit without a traceback on Ctrl-C during the imports. There is nothing to clean up yet.
        signal.signal(signal.SIGINT, lambda *_: os._exit(130))
    if not sys.platform.startswith("linux"):
        sys.exit("Error: a VaultDB node needs Linux; use the container (docs/operating/containers.md) or WSL.")
    if sys.version_info < (3, 6):  # noqa: UP036  # Older versions cannot parse environment.py.
        sys.exit("Error: VaultDB needs Python 3.11 to 3.14, but this is " + sys.version.split()[0])
    from requirements import environment

    environment.enter()
    from pathlib import Path

    from vaultdb.cli import main

    main(Path(__file__).resolve().parent / "config" / "local.toml")
