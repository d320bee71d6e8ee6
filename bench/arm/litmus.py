"""Checks the orderings that vaultdb/wire relies on with herd7, which explores ARM's official memory model.

tests/wire/test_ordering.py checks that the code has these fences.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

from bench.arm import packages


class Ordering(NamedTuple):
    """A writer that stores 1 in each location, and a reader of the same locations. `|` is a fence, and `*` marks a load
    whose address depends on the previous load.
    """

    writer: str
    reader: str
    forbidden: Sequence[int]
    """The values, one for each load, that the reader must never see together."""


ORDERINGS = {
    "a torn value": Ordering("record | bucket", "bucket *record", (1, 0)),
    "a stale value": Ordering("bucket | end", "end | bucket", (1, 0)),
    "stale tokens": Ordering("tokens | end", "end | tokens", (1, 0)),
    "an overwritten record": Ordering("oldest | record", "oldest record | oldest", (0, 1, 0)),
    "a stale read index": Ordering("index | until", "until | index", (1, 0)),
    "a missed pending key": Ordering("mark | until", "until | mark", (1, 0)),
    "a missed pending range": Ordering("floor | bounds", "bounds | floor", (1, 0)),
}


def check(directory: Path) -> Iterator[str]:
    """Yield a message for each ordering that can fail with its fences, or that cannot fail without one of them."""
    root = packages.unpack(directory / "herd", "sid", "amd64", ["herdtools7"])
    libraries, file = root / "usr/lib/x86_64-linux-gnu", directory / "test.litmus"
    herd: list[str | Path] = [libraries / "ld-linux-x86-64.so.2", "--library-path", libraries, root / "usr/bin/herd7"]
    for name, ordering in ORDERINGS.items():
        variants = {
            ordering._replace(writer=ordering.writer.replace("|", "")): "Sometimes",
            ordering._replace(reader=ordering.reader.replace("|", "")): "Sometimes",
            ordering: "Never",
        }
        for variant, expected in variants.items():
            file.write_text(_source(variant), encoding="ascii")
            output = subprocess.check_output(
                [*herd, "-set-libdir", root / "usr/share/herdtools7/herd", file], text=True
            )
            (observed,) = re.findall(r"^Observation test (\w+)", output, re.MULTILINE)
            print(f"{name:24} {variant.writer:18} {variant.reader:24} {observed}")
            if observed != expected:
                yield f"{name}: herd7 reports {observed} instead of {expected} for {variant}"


def _source(ordering: Ordering) -> str:
    registers = {name: f"X{10 + at}" for at, name in enumerate(re.findall(r"\w+", ordering.writer))}
    writer = ["DMB ISH" if step == "|" else f"STR W5,[{registers[step]}]" for step in ordering.writer.split()]
    reader, loads = [], 0
    for step in ordering.reader.split():
        if step == "|":
            reader.append("DMB ISH")
            continue
        if step.startswith("*"):
            reader += [f"EOR W6,W{loads - 1},W{loads - 1}", f"LDR W{loads},[{registers[step[1:]]},W6,SXTW]"]
        else:
            reader.append(f"LDR W{loads},[{registers[step]}]")
        loads += 1
    start = " ".join(f"{thread}:{register}=the{name};" for thread in (0, 1) for name, register in registers.items())
    rows = "".join(f"{left} | {right} ;\n" for left, right in zip_longest(["MOV W5,#1", *writer], reader, fillvalue=""))
    outcome = r" /\ ".join(f"1:X{load}={value}" for load, value in enumerate(ordering.forbidden))
    return f"AArch64 test\n{{ {start} }}\nP0 | P1 ;\n{rows}exists ({outcome})\n"
