"""Expands `~` and environment variables in the location of an archive or a backup."""

from __future__ import annotations

import os
import re

from vaultdb.errors import ConfigInvalid

_VARIABLE = re.compile(r"\$\{([^}]*)\}|(?:^|(?<=/))\$([A-Za-z_]\w*)")
"""Matches ${NAME} anywhere, and $NAME at the start of a path component. Other dollar signs are part of a name."""


def expand(location: str) -> str:
    """Return `location` as a shell would expand it. Raises ConfigInvalid if a variable or a user is unknown."""

    def value_of(variable: re.Match[str]) -> str:
        name = variable[1] or variable[2] or ""
        if not (value := os.environ.get(name)):
            raise ConfigInvalid(
                "invalid archive location",
                [f"the environment variable {name} is not set; set it, or remove it from the location"],
            )
        return value

    expanded = os.path.expanduser(_VARIABLE.sub(value_of, location))
    if location.startswith(("~", "$")) and not os.path.isabs(expanded) and "://" not in expanded:
        raise ConfigInvalid(
            "invalid archive location",
            [f"{location!r} expands to {expanded!r}, which is not an absolute path or a URL"],
        )
    return expanded
