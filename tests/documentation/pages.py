"""The pages of the documentation as tests read them: blocks, commands with their answers, code in the text, links."""

from __future__ import annotations

import io
import re
import subprocess
import tokenize
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

PROJECT = Path(__file__).parents[2]
MANUAL = sorted(str(path.relative_to(PROJECT)) for path in PROJECT.glob("docs/*/*.md"))
PAGES = ("README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", *MANUAL)
_FENCE = re.compile(r"^( *)```(\w*)$")
_INDENTED = re.compile(r"^ {4}\S")
_HERE = re.compile(r"<<'?(\w+)'?")
"""Standard input that follows, up to this word."""
_PROMPT = "$ "
_PRINTS = re.compile(r"\s*print\(")


class Block(NamedTuple):
    page: str
    line: int
    """Of its first line of text."""
    language: str
    """Nothing where the fence names none, and of a block that is indented."""
    text: str


class Command(NamedTuple):
    page: str
    line: int
    text: str
    """One command of a shell, over as many lines as it has."""
    answer: str
    """Shown below it, in a block with prompts; or nothing."""

    def __str__(self) -> str:
        return f"{self.page}:{self.line}: {self.text}"


def text_of(page: str) -> str:
    return (PROJECT / page).read_text(encoding="utf-8")


def _parts(page: str) -> Iterator[tuple[Block | None, str]]:
    """Each block, and each line that is in none."""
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
            continue  # the lines behind it are blocks of their own
        else:
            yield None, line
        before = line
    assert fence is None, f"{page}:{begin}: a block without its end"


def blocks(page: str) -> list[Block]:
    return [block for block, _ in _parts(page) if block is not None]


def programs(page: str) -> list[Block]:
    """Those in Python."""
    return [block for block in blocks(page) if block.language == "python"]


def printed(program: Block) -> list[str]:
    """The lines that a program says it prints: the comments behind `print`, and those at the beginning of a line."""
    lines = program.text.splitlines()
    return [
        token.string.removeprefix("# ")
        for token in tokenize.generate_tokens(io.StringIO(program.text).readline)
        if token.type == tokenize.COMMENT and (token.start[1] == 0 or _PRINTS.match(lines[token.start[0] - 1]))
    ]


def prose(page: str) -> str:
    """The page without its blocks."""
    return "\n".join(line for block, line in _parts(page) if block is None)


def code_in_text(page: str) -> set[str]:
    """What stands in `code` outside of blocks, over the end of a line too."""
    return {" ".join(code.split()) for code in re.findall(r"`([^`]+)`", prose(page))}


def is_whole(text: str) -> bool:
    """Whether a shell would wait for no further line."""
    here = _HERE.search(text)
    return (
        not text.endswith("\\")
        and (here is None or text.endswith(f"\n{here[1]}"))
        and subprocess.run(["sh", "-n"], input=text.encode(), capture_output=True).returncode == 0
    )


def commands(block: Block) -> list[Command]:
    """Those of a block for a shell, or of one with prompts; none of any other block."""
    has_prompts = block.text.startswith(_PROMPT)
    if block.language != "sh" and not has_prompts:
        return []
    found: list[Command] = []
    begun = ""
    for number, line in enumerate(block.text.splitlines(), block.line):
        if begun:
            begun += f"\n{line}"
        elif not has_prompts:
            begun = line
        elif line.startswith(_PROMPT):
            begun = line.removeprefix(_PROMPT)
        else:
            found[-1] = found[-1]._replace(answer=f"{found[-1].answer}{line}\n")
            continue
        if is_whole(begun):
            if begun.strip():
                found.append(Command(block.page, number - begun.count("\n"), begun, ""))
            begun = ""
    assert not begun, f"{block.page}:{block.line}: a command without its end"
    return found
