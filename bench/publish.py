"""Measures the tables of a page in docs/measurements again, and writes them to the page.

    python -m bench publish benchmarks
    python -m bench publish reliability [--sections Failover]
    python -m bench publish docs/getting-started/sizing.md
    python -m bench publish path/to/copy.md

In each section that has a table, every `python -m bench NAME` in backticks is run, and the tables that these commands
print replace those of the section. The line below the section's heading then names the release, its build and the
machine. The README's tables of promises and rates are copied from the benchmarks page. Other text never changes, so
compare it with the new figures.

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
from pathlib import Path

from bench.__main__ import program
from bench.harness import tables
from bench.harness.builds import ROOT, is_compiled
from bench.harness.results import plain_parser
from bench.perf.trading_day import report as trading_day
from bench.perf.ycsb.main import sync_p50_ms
from bench.promises import report as promises
from bench.scorecard import page as scorecard
from vaultdb import __version__

PAGES = {name: ROOT / f"docs/measurements/{name}.md" for name in ("benchmarks", "reliability")}
CONDITIONS = re.compile(r"\A\n\*VaultDB \d.*\*\n")
"""Matches the line at the start of a section that names the release and the machine."""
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


def with_current_rates(readme: str, page: str) -> str:
    """Return the README with the rates from the page. Each other store's rate is followed by ours divided by it."""
    for title, figure in _README_ROWS.items():
        cells = page.split(f"\n| {figure} |")[1].split("|")[:5]
        ours, _source, etcd, redis, valkey = (int(cell.replace(",", "")) for cell in cells)
        others = [(rate, ours / rate) for rate in (etcd, valkey, redis)]
        shown = (f"{rate:,} ({ratio:.{2 if ratio < 1 else 1 if ratio < 10 else 0}f} ×)" for rate, ratio in others)
        readme = re.sub(rf"(?m)^\| {title} \|.*", tables.row([title, f"{ours:,}", *shown]), readme)
    return readme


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


def rewrite(page: Path, heading: str, benchmarks: list[list[str]]) -> bool:
    """Measure one section and write its results. Return whether all its commands succeeded.

    Raises ValueError, and leaves the section unchanged, if there are no complete results.
    """
    old = _section(page, heading)
    if heading in _SELF_UPDATING:
        status, _ = run([*benchmarks[0], "--update", str(page)])
        has_failed = status != 0
        if has_failed and _section(page, heading) == old:
            raise ValueError("the benchmark failed without writing a result")
    else:
        statuses, outputs = zip(*map(run, benchmarks), strict=True)
        has_failed, output = any(statuses), "\n".join(outputs)
        for header, rows in tables.find(old).items():
            if has_failed and tables.find(output).get(header, "").count("\n") < rows.count("\n"):
                raise ValueError(f"a benchmark failed before it had printed all rows of the table {header}")
        tables.update(page, heading, output)
    line = conditions(program(benchmarks[0][0]))
    before, title, after = page.read_text(encoding="utf-8").partition(f"\n## {heading}\n")
    page.write_text(f"{before}{title}\n{line}\n{CONDITIONS.sub('', after)}", encoding="utf-8")
    return not has_failed


def _section(page: Path, heading: str) -> str:
    return tables.sections(page.read_text(encoding="utf-8"))[heading]


def conditions(measured: Path) -> str:
    """Return the line that names this release, the build in the directory `measured`, and this machine."""
    release = f"VaultDB {__version__}, {'compiled' if is_compiled(measured) else 'source build'}"
    return f"*{release}, {_python_build()}, {os.cpu_count()} cores, fdatasync {sync_p50_ms():.2f} ms*"


def _python_build() -> str:
    """Name the interpreter. A distribution's build is usually faster than one that was compiled locally."""
    origin = platform.freedesktop_os_release()["ID"].title() if sys.base_prefix == "/usr" else "custom"
    return f"Python {platform.python_version()} ({origin} build)"


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("page", help=f"{' or '.join(PAGES)}, or the path of a page")
    parser.add_argument("--sections", nargs="+", metavar="HEADING", help="default: all")
    arguments = parser.parse_args()
    page = PAGES.get(arguments.page, Path(arguments.page).resolve())
    if not page.is_file():
        parser.error(f"there is no page {arguments.page}")
    sections = tables.sections(page.read_text(encoding="utf-8"))
    measured = {heading: found for heading, section in sections.items() if (found := commands(section))}
    chosen = arguments.sections or list(measured)
    if not chosen or set(chosen) - measured.keys():
        parser.error(f"the sections with a table and a command are: {', '.join(measured) or 'none'}")
    problems = []
    for heading in chosen:
        try:
            if not rewrite(page, heading, measured[heading]):
                problems.append(f"{heading!r} was written, but its benchmark failed a check; see the output above.")
        except ValueError as error:
            problems.append(f"{heading!r} is unchanged: {error}")
    if page == PAGES["benchmarks"]:
        text = page.read_text("utf-8")
        README.write_text(promises.updated_readme(with_current_rates(README.read_text("utf-8"), text), text), "utf-8")
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else 0
