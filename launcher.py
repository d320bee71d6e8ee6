"""Start, watch and stop a VaultDB cluster on this machine: `python launcher.py --help`.

Any Python will do to begin with: environment.py goes on in one that has the packages. This file is written so that
even Python 2 can read it, and say that it is too old.
"""

import os
import signal
import sys

if __name__ == "__main__":
    if signal.getsignal(signal.SIGINT) != signal.SIG_IGN:
        # Ctrl-C while modules are imported: there is nothing to clean up, and a traceback helps nobody.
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
