#!/bin/sh
# Checks VaultDB's promises on five nodes of this checkout, in about four minutes: `./test_cluster.sh --help`.
#
# The shell runs only the next line. The rest is Python, so that it can install its packages as launcher.py does.
'''exec' python3 "$0" "$@"
' '''
import os
import signal
import sys

if signal.getsignal(signal.SIGINT) != signal.SIG_IGN:
    signal.signal(signal.SIGINT, lambda *_: os._exit(130))  # There is nothing to clean up yet.
if not sys.platform.startswith("linux"):
    sys.exit("Error: a VaultDB node needs Linux; use the container (docs/operating/containers.md) or WSL.")

from requirements import environment

environment.enter()

from bench.__main__ import run

os.environ["BENCH_PROGRAM"] = str(environment.PROJECT)
sys.exit(run("promises", sys.argv[1:]))
