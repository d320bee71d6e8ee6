"""The types of all arguments and options that name a local file or directory, or an archive."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import click

from vaultdb.runtime.command_line import expand_home

_URL = re.compile(r"[A-Za-z][A-Za-z0-9+]*://")
_REMOTE = re.compile(r"[^/]+:/")
"""Matches a URL, and host:/path as scp and rsync write it. As a path, it would create a directory with a colon."""


class LocalPath(click.Path):
    """A path in which `~` is expanded, and that is refused if it looks like a URL."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and _REMOTE.match(value):
            if value.startswith(("redis://", "rediss://")) and ctx is not None and ctx.command.name == "import":
                raise click.UsageError("To import the keys of a Redis server, use `vaultdb import-redis`.", ctx)
            self.fail(
                "URLs and remote paths are not supported. Use a local path, and transfer the files with another tool."
                " If this is a local path, put ./ before it.",
                param,
                ctx,
            )
        return super().convert(expand_home(value) if isinstance(value, str) else value, param, ctx)


class ArchiveLocation(LocalPath):
    """A directory or the URL of an object store, as a string."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        from vaultdb.runtime import locations  # imported late, because few commands need it

        if value == "-" and not Path(value).exists():
            self.fail("standard input and output are not supported here; specify a directory or a URL.", param, ctx)
        value = locations.expand(value)
        return value if _URL.match(value) else super().convert(value, param, ctx)


ARCHIVE = ArchiveLocation(readable=False)
TIMELINE = click.option(
    "--timeline", metavar="NAME", help="Archive timeline to use, if several cover that time or revision."
)
PATH = LocalPath(path_type=Path)
PATH_TEXT = LocalPath(readable=False)
"""Like PATH, but keeps the argument as a string and leaves all other checks to the command."""
