"""Checks reads from shared memory on 64-bit ARM: each ordering with herd7, and a real node under QEMU.

    python -m bench arm

It needs Debian on x86-64, and downloads its tools into build/arm. herd7 checks a model, and QEMU does not reorder
accesses, so this does not replace a test on ARM hardware.
"""

from __future__ import annotations

import argparse

from bench.arm import emulator, litmus
from bench.harness.cluster import ROOT


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    faults = [fault for part in (litmus, emulator) for fault in part.check(ROOT / "build/arm")]
    print("\n".join(faults) or "All checks passed.")
    return 1 if faults else 0
