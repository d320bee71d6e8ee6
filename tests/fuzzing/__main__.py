"""python -m tests.fuzzing: a campaign against the parsers, guided by the code that an input reaches (atheris).

    python -m tests.fuzzing --minutes 10                     all targets, each with its share of the time
    python -m tests.fuzzing --target http_connection         one
    python -m tests.fuzzing --list                           what each target promises
    python -m tests.fuzzing --replay FILE --target NAME      an input that was found, with its traceback

A target ends at its first fault, and names the file with the input. The inputs that reached something new are kept in
build/fuzzing, and the next campaign goes on from there.
"""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from inspect import cleandoc
from pathlib import Path
from textwrap import indent

from bench.harness import results
from bench.harness.results import CampaignResult
from bench.load.mutations import SPECIAL_BYTES
from tests.fuzzing.table import TARGETS
from tests.fuzzing.target import Check, shortened

ROOT = Path(__file__).parents[2]
KEPT = ROOT / "build" / "fuzzing"
INPUT_BYTES_MAX = 4_096
INPUT_SECONDS_MAX = 10
"""An input that takes longer than this counts as a failure."""
_SHOWN_LINES = 12


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--minutes", type=float, default=10, help="default: 10, of all targets together")
    parser.add_argument("--target", choices=sorted(TARGETS), metavar="NAME", help="default: all")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="targets at a time; default: one a processor")
    parser.add_argument("--list", action="store_true", help="tell what each target promises")
    parser.add_argument("--replay", type=Path, metavar="FILE", help="give this input to the target")
    arguments = results.parse(parser)
    names = [arguments.target] if arguments.target else sorted(TARGETS, key=lambda name: -TARGETS[name].weight)
    if arguments.list:
        for name in names:
            print(f"{name}\n{indent(cleandoc(TARGETS[name].check.__doc__ or ''), '    ')}")
        return 0
    if arguments.replay:
        return replay(TARGETS[names[0]].check, arguments.replay.read_bytes())
    if find_spec("atheris") is None:
        subprocess.run([sys.executable, ROOT / "requirements/environment.py", "fuzz"], check=True)
    jobs = min(arguments.jobs, len(names))
    share_s = arguments.minutes * 60 * jobs / sum(TARGETS[name].weight for name in names)
    with ThreadPoolExecutor(jobs) as threads, contextlib.ExitStack() as ending:
        ending.callback(threads.shutdown, wait=False, cancel_futures=True)  # after Ctrl-C, start no more targets
        found = threads.map(lambda name: fuzz(name, share_s * TARGETS[name].weight, arguments.seed), names)
        figures: dict[str, float] = {"targets": len(names), "inputs": 0}
        faults = []
        for name, (inputs, fault) in zip(names, found, strict=True):
            figures["inputs"] += inputs
            print(f"{name:28} {inputs:>12,} inputs{'  WRONG' if fault else ''}", flush=True)
            faults += [fault] if fault else []
    return results.report(CampaignResult(figures, faults, arguments.seed), arguments.json)


def replay(check: Check, data: bytes) -> int:
    """Run `check` on the input. If it fails, print the minimized input and re-raise the exception."""
    try:
        check(data)
    except Exception:
        print(shortened(check, data))
        raise
    return 0


def fuzz(name: str, seconds: float, seed: int) -> tuple[int, str]:
    """Fuzz one target. Return the number of inputs tried, and a failure report or an empty string."""
    target, kept = TARGETS[name], KEPT / name
    reached = kept / "reached"
    reached.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="vaultdb-fuzzing-") as place:
        seeds, words = Path(place, "seeds"), Path(place, "words")
        seeds.mkdir()
        for number, message in enumerate(target.seeds):
            (seeds / str(number)).write_bytes(message)
        words.write_text("".join(f'"{_escaped(word)}"\n' for word in {*SPECIAL_BYTES, *target.words} if word))
        options = {
            "max_total_time": max(1, int(seconds)), "timeout": INPUT_SECONDS_MAX, "max_len": INPUT_BYTES_MAX,
            "len_control": 0, "seed": seed or 1, "dict": words, "artifact_prefix": f"{kept}/", "print_final_stats": 1,
        }  # fmt: skip
        ended = subprocess.run(
            [sys.executable, "-m", "tests.fuzzing.worker", name]
            + [f"-{option}={value}" for option, value in options.items()]
            + [str(reached), str(seeds)],
            capture_output=True,
            text=True,
            errors="replace",
        )
    result = ended.stdout + ended.stderr
    inputs = re.search(r"number_of_executed_units: (\d+)", result)
    if ended.returncode == 0:
        return int(inputs[1]) if inputs else 0, ""
    written = re.search(r"Test unit written to (\S+)", result)
    lines = [line for line in result.partition("=== Uncaught Python exception: ===")[2].splitlines() if line.strip()]
    lines = lines[:_SHOWN_LINES] or result.splitlines()[-_SHOWN_LINES:]
    where = f"--replay {written[1]} --target {name}" if written else "no input was written"
    return int(inputs[1]) if inputs else 0, f"{name}: {where}\n" + "\n".join(lines)


def _escaped(word: bytes) -> str:
    return "".join(f"\\x{byte:02x}" for byte in word)


if __name__ == "__main__":
    raise SystemExit(main())
