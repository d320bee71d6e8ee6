"""Finds every format version number in the source code, so that tests can check that none is left undocumented."""

from __future__ import annotations

import ast
import re
from pathlib import Path

SOURCE = Path(__file__).parents[2]
FORMATS = {
    "log": "vaultdb/consensus/log/format.py",
    "database": "vaultdb/storage/db/layout.py",
    "commands": "vaultdb/kv/commands.py",
    "checkpoints": "vaultdb/runtime/checkpoint.py",
    "peers": "vaultdb/consensus/peers/format.py",
}
"""The modules that define the storage and peer formats, by the names used in recordings."""
_CONSTANT = re.compile(r"_?([A-Z]+_)*(VERSION(_\d+)?|FORMATS_READ)")
_FORMAT_VERSION = re.compile(r"\b[Ff]ormat version (\d+)\b")
_FIELD = "version"


def versions() -> dict[str, int]:
    """Return the current version of each format in FORMATS."""
    return {name: max(numbers_in(SOURCE / module)) for name, module in FORMATS.items()}


def numbers() -> dict[str, set[int]]:
    """Return the format versions that appear in each module of the program."""
    modules = sorted((SOURCE / "vaultdb").rglob("*.py"))
    found = {module.relative_to(SOURCE).as_posix(): numbers_in(module) for module in modules}
    return {module: named for module, named in found.items() if named}


def numbers_in(module: Path) -> set[int]:
    """Return the versions found in constants named VERSION or FORMATS_READ, in the "version" field of a dict literal,
    and in the phrase "format version N" in the first paragraph of the module's docstring.
    """
    source = module.read_text(encoding="utf-8")
    words = ("VERSION", "FORMATS_READ", "ormat version", f'"{_FIELD}"', f"'{_FIELD}'")
    if not any(word in source for word in words):  # Parsing every module takes seconds.
        return set()
    tree = ast.parse(source)
    found = {int(number) for number in _FORMAT_VERSION.findall((ast.get_docstring(tree) or "").partition("\n\n")[0])}
    for node in ast.walk(tree):
        match node:
            case ast.Assign(targets=[ast.Name(id=name)], value=value) if _CONSTANT.fullmatch(name):
                constants = [part.value for part in ast.walk(value) if isinstance(part, ast.Constant)]
                found.update(number for number in constants if type(number) is int)
            case ast.Dict(keys=keys, values=values):
                for key, value in zip(keys, values, strict=True):
                    match key, value:
                        case ast.Constant(value=str(name)), ast.Constant(value=int(number)) if name == _FIELD:
                            found.add(number)
    return found
