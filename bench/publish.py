"""Measures the tables of a page in docs/measurements again, and writes them to the page.

    python -m bench publish benchmarks
    python -m bench publish reliability [--sections Failover]
    python -m bench publish docs/getting-started/sizing.md
    python -m bench publish path/to/copy.md

In each section that has a table, every `python -m bench NAME` in backticks is run, and the tables that these commands
print replace those of the section. A section stays as it is if one of its commands fails; the scorecard, however,
records a missed target. The paragraph that begins with "Machine:" is replaced once all sections have been rewritten.
Other text never changes, so compare it with the new figures. The exit status is 0 only if all commands succeeded.

Run it on an idle machine. The reliability page needs root, and takes about four hours.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import shlex
import subprocess
import sys
from pathlib import Path

from bench.harness import tables
from bench.harness.cluster import ROOT
from bench.perf.ycsb.main import sync_p50_ms

PAGES = {name: ROOT / f"docs/measurements/{name}.md" for name in ("benchmarks", "reliability")}
MACHINE = re.compile(r"^Machine: (?:.+\n)+", re.MULTILINE)
_SELF_UPDATING = {"ycsb", "scorecard"}
"""The benchmarks that update the page in docs/measurements themselves. ycsb does so because it also draws a chart, and
the scorecard because it saves each row as soon as it is measured.
"""


def commands(section: str) -> list[list[str]]:
    """Return the arguments of each `python -m bench` command that measures a table of the section."""
    named = re.findall(r"`python -m bench ([^`]+)`", " ".join(section.split()))
    return [shlex.split(command) for command in named] if tables.find(section) else []


def run(arguments: list[str]) -> str:
    """Run a benchmark, pass its output through, and return it. Raises CalledProcessError if it fails."""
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
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, f"python -m bench {shlex.join(arguments)}")
    return output


def rewrite(page: Path, heading: str, benchmarks: list[list[str]]) -> bool:
    """Measure one section, and return whether that succeeded."""
    try:
        if benchmarks[0][0] in _SELF_UPDATING:
            run([*benchmarks[0], "--update", str(page)])
        else:
            tables.update(page, heading, "\n".join(map(run, benchmarks)))
    except (subprocess.CalledProcessError, ValueError) as error:
        print(f"{heading}: {error}", file=sys.stderr)
        return False
    return True


def machine(load: float) -> str:
    return (
        f"Machine: {os.cpu_count()} cores shared by all nodes and clients, fdatasync in {sync_p50_ms():.2f} ms,"
        f" Python {platform.python_version()}, initial load average {load:.0f}.\n"
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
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
    load = os.getloadavg()[0]
    failed = [heading for heading in chosen if not rewrite(page, heading, measured[heading])]
    text = page.read_text(encoding="utf-8")
    # A scorecard that has missed a target fails, but has new figures.
    outdated = [heading for heading in failed if tables.sections(text)[heading] == sections[heading]]
    if not outdated and set(chosen) == measured.keys():
        page.write_text(MACHINE.sub(machine(load), text, count=1), encoding="utf-8")
    else:
        print(f"The page's line about the machine is unchanged. This run was on:\n{machine(load)}", end="")
    return 1 if failed else 0
