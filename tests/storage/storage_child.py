"""Runs only the storage process, as the supervisor would: python -m tests.storage.storage_child CONFIG."""

from __future__ import annotations

import os
import sys

from vaultdb import config
from vaultdb.errors import Fatal
from vaultdb.runtime import logs
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.storage import process
from vaultdb.storage.apply import results


def main() -> int:
    process._BATCH_NS = 1 << 62  # A stall must not split the results of one message.
    results.BUFFER_MS = 120_000  # A stall must not expire the results that wait for the api.
    node = config.load(sys.argv[1], environment={}).node(0)
    supervision = SupervisorLink(os.open(os.devnull, os.O_WRONLY), os.getppid())
    supervision.install_signal_handlers()
    logs.configure(node.config.logging, process="storage")
    try:
        return process.run(node, supervision)
    except Fatal as error:
        print(f"fatal: {error}", file=sys.stderr)
        return error.exit_code


if __name__ == "__main__":
    sys.exit(main())
