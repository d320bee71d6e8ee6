"""Measures the tables of a page in docs/measurements again, and writes them to the page.

    python -m bench publish benchmarks [--sections Promises Mirrors]
    python -m bench publish reliability [--sections Scorecard] [--rows 12]
    python -m bench publish path/to/copy.md

In each section that has a table, every `python -m bench NAME` in backticks is run, and the tables that these commands
print replace those of the section. The line below the section's heading then names the release, its build and the
machine. Other text never changes, so compare it with the new figures.

Sections that name the same commands are always written together, from one run. The section Promises thus includes the
comparison and the table of the sizing page. The README's tables are copied from the benchmarks page.

Results are written even if a command fails, as it does when it misses a target, unless rows are missing. The exit
status is 0 only if all commands succeeded; otherwise, read their output before you commit the page.

Run it on an idle machine. Each page takes about 50 minutes, and the reliability page needs root.
"""

from __future__ import annotations

import os
import platform
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from bench.__main__ import program
from bench.harness import tables
from bench.harness.builds import ROOT, is_compiled
from bench.harness.results import plain_parser
from bench.perf.trading_day import report as trading_day
from bench.perf.ycsb.main import sync_p50_ms, timeit_ms
from bench.promises import report as promises
from bench.scorecard import page as scorecard
from vaultdb import __version__

PAGES = {name: ROOT / f"docs/measurements/{name}.md" for name in ("benchmarks", "reliability")}
PAGES["sizing"] = ROOT / "docs/getting-started/sizing.md"
CONDITIONS = re.compile(r"\A\n\*VaultDB \d.*\*\n(?:\n\*Row \d+: .*\*\n)*")
"""Matches the line at the start of a section that names the release and the machine, and the lines for rows of the
scorecard that were measured later.
"""
_SELF_UPDATING = {scorecard.HEADING, trading_day.HEADING}
"""The sections whose benchmarks take `--update PAGE` and write the page themselves, because they also draw a chart or
save each row as soon as it is measured.
"""
README = ROOT / "README.md"
_README_ROWS = {
    "Reads, 64 connections": "Reads/s, 64 connections",
    "Half reads and half writes, 64 connections": "50% reads and 50% writes per second, 64 connections",
    "Writes, 256 connections": "Writes/s, 256 connections to the leader",
    "Writes, one connection": "Writes/s, one connection",
}
"""The rows of the README's table, and the rows of the comparison on the benchmarks page that they repeat."""
_README_PIPELINE, _PIPELINE = "Pipelines of 40 `SET` and `PUBLISH`, one connection", "`SET`, `PUBLISH`"
"""The same for the row from the section Pipelines."""


def with_current_rates(readme: str, page: str) -> str:
    """Return the README with the rates from the page. Each other store's rate is followed by ours divided by it."""

    def cells(figure: str) -> list[str]:
        return [cell.strip() for cell in page.split(f"\n| {figure} |")[1].split("|")[:5]]

    rows = {title: cells(figure) for title, figure in _README_ROWS.items()}
    _commits, ours, valkey, _ratio, redis = cells(_PIPELINE)
    rows[_README_PIPELINE] = [ours, "–", "–", redis, valkey]
    for title, (ours, _source, etcd, redis, valkey) in rows.items():
        others = (_with_ratio(rate, ours) for rate in (etcd, valkey, redis))
        readme = re.sub(rf"(?m)^\| {title} \|.*", tables.row([title, ours, *others]), readme)
    return readme


def _with_ratio(rate: str, ours: str) -> str:
    if {rate, ours} & {"–", "0"}:
        return rate
    ratio = int(ours.replace(",", "")) / int(rate.replace(",", ""))
    return f"{rate} ({ratio:.{2 if ratio < 1 else 1 if ratio < 10 else 0}f} ×)"


def commands(section: str) -> list[list[str]]:
    """Return the arguments of each `python -m bench` command that measures a table of the section."""
    named = re.findall(r"`python -m bench ([^`]+)`", " ".join(section.split()))
    return [shlex.split(command) for command in named] if tables.find(section) else []


def run(arguments: list[str]) -> tuple[int, str]:
    """Run a benchmark, pass its output through, and return its exit status and its output."""
    print(f"\npython -m bench {shlex.join(arguments)}", flush=True)
    command, output = [sys.executable, "-u", "-m", "bench", *arguments], ""
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        try:
            for line in process.stdout or ():
                print(line, end="", flush=True)
                output += line
        except BaseException:
            process.terminate()  # it cleans up
            process.communicate()
            raise
    return process.returncode, output


class Section(NamedTuple):
    page: Path
    heading: str

    def text(self) -> str:
        return tables.sections(self.page.read_text(encoding="utf-8"))[self.heading]

    def write_tables(self, output: str, *, has_failed: bool) -> None:
        """Raises ValueError, and leaves the section unchanged, if `output` has no complete results."""
        for header, rows in tables.find(self.text()).items():
            if has_failed and tables.find(output).get(header, "").count("\n") < rows.count("\n"):
                raise ValueError(f"a benchmark failed before it had printed all rows of the table {header}")
        tables.update(self.page, self.heading, output)

    def write_conditions(self, line: str, rows: Sequence[str]) -> None:
        """Replace the conditions of the whole section, or only those of `rows`."""
        before, title, after = self.page.read_text(encoding="utf-8").partition(f"\n## {self.heading}\n")
        lines = "".join(CONDITIONS.findall(after)) if rows else f"\n{line}\n"
        for row in rows:
            lines = re.sub(rf"\n\*Row {row}: .*\n", "", lines) + f"\n*Row {row}: {line.removeprefix('*')}\n"
        self.page.write_text(f"{before}{title}{lines}{CONDITIONS.sub('', after)}", encoding="utf-8")


def rewrite(sections: Sequence[Section], rows: Sequence[str]) -> Iterator[str]:
    """Run the commands that these sections share, write their results, and yield a message for each problem."""
    old, before_ms = sections[0].text(), timeit_ms()
    benchmarks = commands(old)
    if is_self_updating := sections[0].heading in _SELF_UPDATING:
        benchmarks = [[*benchmarks[0], "--update", str(sections[0].page), *(["--rows", *rows] if rows else [])]]
    statuses, outputs = zip(*map(run, benchmarks), strict=True)
    has_failed, line = any(statuses), conditions(program(benchmarks[0][0]), before_ms)
    for section in sections:
        try:
            if not is_self_updating:
                section.write_tables("\n".join(outputs), has_failed=has_failed)
            elif has_failed and section.text() == old:
                raise ValueError("the benchmark failed without writing a result")
        except ValueError as error:
            yield f"{section.heading!r} is unchanged: {error}"
            continue
        section.write_conditions(line, rows)
        if has_failed:
            yield f"{section.heading!r} was written, but its benchmark failed a check; see the output above."


def conditions(measured: Path, before_ms: float) -> str:
    """Return the line that names this release, the build in the directory `measured`, and this machine. `before_ms` is
    the result of `timeit_ms` before the benchmark.
    """
    release = f"VaultDB {__version__}, {'compiled' if is_compiled(measured) else 'source build'}"
    speed = " to ".join(map(str, sorted({round(before_ms, 1), round(timeit_ms(), 1)})))
    machine = f"{os.cpu_count()} cores, timeit {speed} ms, fdatasync {sync_p50_ms():.2f} ms"
    return f"*{release}, {_python_build()}, {machine}*"


def _python_build() -> str:
    """Name the interpreter. A distribution's build is usually faster than one that was compiled locally."""
    origin = platform.freedesktop_os_release()["ID"].title() if sys.base_prefix == "/usr" else "custom"
    return f"Python {platform.python_version()} ({origin} build)"


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("page", help=f"{', '.join(PAGES)}, or the path of a page")
    parser.add_argument("--sections", nargs="+", metavar="HEADING", help="default: all")
    parser.add_argument("--rows", nargs="+", default=[], metavar="N", help="only these rows of the scorecard")
    arguments = parser.parse_args()
    page = PAGES.get(arguments.page, Path(arguments.page).resolve())
    if not page.is_file():
        parser.error(f"there is no page {arguments.page}")
    measured = {
        Section(path, heading): found
        for path in (PAGES.values() if page in PAGES.values() else [page])
        for heading, text in tables.sections(path.read_text(encoding="utf-8")).items()
        if (found := commands(text))
    }
    headings = [section.heading for section in measured if section.page == page]
    chosen = arguments.sections or headings
    if not chosen or set(chosen) - set(headings):
        parser.error(f"the sections with a table and a command are: {', '.join(headings) or 'none'}")
    if arguments.rows and chosen != [scorecard.HEADING]:
        parser.error(f"--rows needs --sections {scorecard.HEADING}")
    groups = (tuple(one for one in measured if measured[one] == measured[Section(page, name)]) for name in chosen)
    problems: list[str] = []
    for sections in dict.fromkeys(groups):
        problems += rewrite(sections, arguments.rows)
        if any(Section(PAGES["benchmarks"], heading) in sections for heading in ("Promises", "Pipelines")):
            readme, text = README.read_text("utf-8"), PAGES["benchmarks"].read_text("utf-8")
            README.write_text(promises.updated_readme(with_current_rates(readme, text), text), "utf-8")
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else 0
