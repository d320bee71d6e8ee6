"""Parses documentation pages into code blocks, shell commands with their output, inline code and prose."""

from __future__ import annotations

import io
import re
import subprocess
import tokenize
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

PROJECT = Path(__file__).parents[2]
MANUAL = sorted(str(path.relative_to(PROJECT)) for path in PROJECT.glob("docs/*/*.md"))
PAGES = ("README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", *MANUAL)
_FENCE = re.compile(r"^( *)```(\w*)$")
_INDENTED = re.compile(r"^ {4}\S")
_HERE = re.compile(r"<<'?(\w+)'?")
"""Matches the start of a here-document, and captures its delimiter."""
_PROMPT = "$ "
_PRINTS = re.compile(r"\s*print\(")


class Block(NamedTuple):
    page: str
    line: int
    """The line number of the block's first line of text."""
    language: str
    """Empty for an indented block, or if the fence names no language."""
    text: str


class Command(NamedTuple):
    page: str
    line: int
    text: str
    """One shell command, which may span several lines."""
    answer: str
    """The output shown below the command in a block with prompts, or an empty string."""

    def __str__(self) -> str:
        return f"{self.page}:{self.line}: {self.text}"


def text_of(page: str) -> str:
    return (PROJECT / page).read_text(encoding="utf-8")


def _parts(page: str) -> Iterator[tuple[Block | None, str]]:
    """Yield each code block, and each line outside of a block."""
    fence: re.Match[str] | None = None
    begin, lines, before = 0, list[str](), ""
    for number, line in enumerate(text_of(page).splitlines(), 1):
        found = _FENCE.match(line)
        if fence is not None:
            if found is None:
                lines.append(line.removeprefix(fence[1]))
                continue
            yield Block(page, begin, fence[2], "\n".join(lines)), ""
            fence = None
        elif found is not None:
            fence, begin, lines = found, number + 1, []
        elif _INDENTED.match(line) and before == "":
            yield Block(page, number, "", line.strip()), ""
            continue  # `before` stays empty, so the next indented line is a block too
        else:
            yield None, line
        before = line
    assert fence is None, f"{page}:{begin}: a block without its end"


def blocks(page: str) -> list[Block]:
    return [block for block, _ in _parts(page) if block is not None]


def programs(page: str) -> list[Block]:
    """Return the page's Python blocks."""
    return [block for block in blocks(page) if block.language == "python"]


def file_name(block: Block) -> str | None:
    """Return the name under which the reader saves a program, if a comment in its first line gives one."""
    found = re.match(r"# (\w+\.py)\n", block.text)
    return found[1] if found else None


def printed(program: Block) -> list[str]:
    """Return a program's documented output: the comments that follow a `print` call or start in the first column."""
    lines = program.text.splitlines()
    return [
        token.string.removeprefix("# ")
        for token in tokenize.generate_tokens(io.StringIO(program.text).readline)
        if token.type == tokenize.COMMENT and (token.start[1] == 0 or _PRINTS.match(lines[token.start[0] - 1]))
    ]


def prose(page: str) -> str:
    """Return the page's text without its code blocks."""
    return "\n".join(line for block, line in _parts(page) if block is None)


def code_in_text(page: str) -> set[str]:
    """Return the page's inline code spans, including those that cross a line break."""
    return {" ".join(code.split()) for code in re.findall(r"`([^`]+)`", prose(page))}


@cache
def is_whole(text: str) -> bool:
    """Return whether `text` is a complete shell command, which needs no continuation line."""
    here = _HERE.search(text)
    return (
        not text.endswith("\\")
        and (here is None or text.endswith(f"\n{here[1]}"))
        and subprocess.run(["sh", "-n"], input=text.encode(), capture_output=True).returncode == 0
    )


def commands(block: Block) -> list[Command]:
    """Return the commands of an `sh` block or a block with prompts. Other blocks have none."""
    has_prompts = block.text.startswith(_PROMPT)
    if block.language != "sh" and not has_prompts:
        return []
    found: list[Command] = []
    continued = ""
    for number, line in enumerate(block.text.splitlines(), block.line):
        if continued:
            continued += f"\n{line}"
        elif not has_prompts:
            continued = line
        elif line.startswith(_PROMPT):
            continued = line.removeprefix(_PROMPT)
        else:
            found[-1] = found[-1]._replace(answer=f"{found[-1].answer}{line}\n")
            continue
        if is_whole(continued):
            if continued.strip():
                found.append(Command(block.page, number - continued.count("\n"), continued, ""))
            continued = ""
    assert not continued, f"{block.page}:{block.line}: a command without its end"
    return found
