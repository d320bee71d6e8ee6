"""Start, watch and stop a VaultDB cluster on this machine: `python launcher.py --help`.

You can start it with any Python, because environment.py switches to one that has the required packages. This file must
remain valid in Python 2, so that it can report that the interpreter is too old.
"""

import os
import signal
import sys

if __name__ == "__main__":
    if signal.getsignal(signal.SIGINT) != signal.SIG_IGN:
        # Exit without a traceback on Ctrl-C during the imports. There is nothing to clean up yet.
        signal.signal(signal.SIGINT, lambda *_: os._exit(130))
    if not sys.platform.startswith("linux"):
        sys.exit("Error: a VaultDB node needs Linux; on this system, use a container or a virtual machine.")
    if sys.version_info < (3, 6):  # noqa: UP036  # environment.py tells those that can read it
        sys.exit("Error: VaultDB needs Python 3.11 or newer, and this is " + sys.version.split()[0])
    import environment

    environment.enter()
    from pathlib import Path

    from vaultdb.cli import main

    main(Path(__file__).resolve().parent / "config" / "local.toml")
