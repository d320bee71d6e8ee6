"""Records the examples in the user documentation. Each page is stored in this form:

    {"programs": [{"line", "text", "prints"}], "commands": [{"line", "text", "answer"}]}

The recorded examples are run by the same code as those of the current documentation.
"""

from __future__ import annotations

from tests.documentation.pages import Command
from tests.documentation.test_commands import of_page
from tests.documentation.tutorial import Program, programs_of
from tests.released.documents import Document

ELSEWHERE = "vaultdb bench"
"""This command is skipped because it is slow, and commands.json already covers it."""
PAGES = (
    "docs/developing/client.md",
    "docs/developing/shell.md",
    "docs/developing/recipes.md",
    "docs/developing/redis.md",
    "docs/developing/protocol.md",
)


def recorded() -> Document:
    return {page: {"programs": _without_page(programs_of(page)), "commands": _commands(page)} for page in PAGES}


def _commands(page: str) -> list[Document]:
    return _without_page([command for command in of_page(page) if not command.text.startswith(ELSEWHERE)])


def _without_page(found: list[Program] | list[Command]) -> list[Document]:
    return [{name: value for name, value in one._asdict().items() if name != "page"} for one in found]


def programs(release: Document, page: str) -> list[Program]:
    return [Program(page, **program) for program in release[page]["programs"]]


def commands(release: Document, page: str) -> list[Command]:
    return [Command(page, **command) for command in release[page]["commands"]]
