"""Every number by which a format names itself in the source, so that none can be forgotten elsewhere."""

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
"""Those of data and peers, by the names that a recording has for them."""
_CONSTANT = re.compile(r"_?([A-Z]+_)*(VERSION(_\d+)?|FORMATS_READ)")
_SENTENCE = re.compile(r"\b[Ff]ormat version (\d+)\b")
_FIELD = "version"


def versions() -> dict[str, int]:
    """The present version of each of FORMATS."""
    return {name: max(numbers_in(SOURCE / module)) for name, module in FORMATS.items()}


def numbers() -> dict[str, set[int]]:
    """The versions that each module of the program names."""
    modules = sorted((SOURCE / "vaultdb").rglob("*.py"))
    found = {module.relative_to(SOURCE).as_posix(): numbers_in(module) for module in modules}
    return {module: named for module, named in found.items() if named}


def numbers_in(module: Path) -> set[int]:
    """From constants called VERSION or FORMATS_READ, the field "version" of a document, and "format version N" in the
    first paragraph of the module.
    """
    tree = ast.parse(module.read_text(encoding="utf-8"))
    found = {int(number) for number in _SENTENCE.findall((ast.get_docstring(tree) or "").partition("\n\n")[0])}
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
