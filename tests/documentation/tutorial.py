"""Runs the Python programs of a page as written, in order and in a shared namespace."""

from __future__ import annotations

import io
from collections.abc import Iterable
from contextlib import redirect_stdout
from typing import NamedTuple

from bench.harness.cluster import LocalCluster
from tests.documentation.pages import printed, programs

_HOST = '"127.0.0.1"'
_NATIVE_PORT = "13000"
"""The host and port as they appear in the documentation."""


class Program(NamedTuple):
    page: str
    line: int
    text: str
    prints: list[str]


def programs_of(page: str) -> list[Program]:
    return [Program(page, block.line, block.text, printed(block)) for block in programs(page)]


def run(page: Iterable[Program], cluster: LocalCluster) -> None:
    """Run the programs, and raise AssertionError if one does not print the documented output."""
    names: dict[str, object] = {}
    for program in page:
        text = program.text.replace(_HOST, f'"127.0.0.1:{cluster.base_port}"')
        text = text.replace(_NATIVE_PORT, str(cluster.ports(0)["native"]))
        output = io.StringIO()
        with redirect_stdout(output):
            exec(compile("\n" * (program.line - 1) + text, program.page, "exec", dont_inherit=True), names)
        assert output.getvalue().splitlines() == program.prints, f"{program.page}:{program.line}"
