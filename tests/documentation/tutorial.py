"""The programs of a page, run as they stand: one after the other, with what those before them have set."""

from __future__ import annotations

import io
from collections.abc import Iterable
from contextlib import redirect_stdout
from typing import NamedTuple

from bench.harness.cluster import LocalCluster
from tests.documentation.pages import printed, programs

_HOST = '"127.0.0.1"'
_NATIVE_PORT = "13000"
"""As the pages have them."""


class Program(NamedTuple):
    page: str
    line: int
    text: str
    prints: list[str]


def programs_of(page: str) -> list[Program]:
    return [Program(page, block.line, block.text, printed(block)) for block in programs(page)]


def run(page: Iterable[Program], cluster: LocalCluster) -> None:
    """Raises AssertionError when one does not print what the page says."""
    names: dict[str, object] = {}
    for program in page:
        text = program.text.replace(_HOST, f'"127.0.0.1:{cluster.base_port}"')
        text = text.replace(_NATIVE_PORT, str(cluster.ports(0)["native"]))
        said = io.StringIO()
        with redirect_stdout(said):
            exec(compile("\n" * (program.line - 1) + text, program.page, "exec"), names)
        assert said.getvalue().splitlines() == program.prints, f"{program.page}:{program.line}"
