"""Runs a command, and reports which branches of vaultdb/ and monitor/ its processes have not taken.

    python -m tests.branch_coverage COMMAND...

A branch is the body of a function, a loop, an exception handler or a `case`, or either side of an `if` statement or a
conditional expression. The missed ones are listed in build/coverage/missed.txt. Without a command, the last run is
reported again.

coverage.py saves its results when a process exits, but the tests kill many of theirs. Its tracer also slows the nodes
enough to change their behaviour. Here, each branch instead sets one byte of a file that all processes have mapped. The
changed bytecode is in a cache directory of its own, which child processes find through PYTHONPYCACHEPREFIX.
"""

from __future__ import annotations

import ast
import marshal
import os
import shutil
import subprocess
import sys
from collections import Counter
from importlib.util import MAGIC_NUMBER, cache_from_source, source_hash
from pathlib import Path
from unittest.mock import patch

PACKAGES = ("vaultdb", "monitor")
_CHECKED_HASH = (0b11).to_bytes(4, "little")
"""The flags of a .pyc file that is valid as long as its source has the same hash (PEP 552)."""
_PROLOGUE = """
if not hasattr(__import__("builtins"), "__taken__"):
    with open({path!r}, "r+b") as __taken_file__:
        __import__("builtins").__taken__ = __import__("mmap").mmap(__taken_file__.fileno(), 0)
    del __taken_file__
"""


class _Instrumenter(ast.NodeTransformer):
    """Makes each branch of a module set its byte, and appends a description of the branch to `branches`."""

    def __init__(self, path: Path, branches: list[str]) -> None:
        self._path, self._branches = path, branches
        self._lines = path.read_text("utf-8").split("\n")

    def visit(self, node: ast.AST) -> ast.AST:
        if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            return node
        self.generic_visit(node)
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                first = ast.get_docstring(node) is not None
                is_declaration = all(isinstance(one, ast.Expr) and type(one.value) is ast.Constant for one in node.body)
                if not is_declaration:
                    self._mark(node.body, node, "never called", first)
            case ast.If():
                self._mark(node.body, node, "never true")
                self._mark(node.orelse, node, "never false")
            case ast.IfExp():
                node.body = self._marked(node.body, "never true")
                node.orelse = self._marked(node.orelse, "never false")
            case ast.For() | ast.AsyncFor() | ast.While() | ast.ExceptHandler():
                self._mark(node.body, node, "never entered")
            case ast.match_case():
                self._mark(node.body, node.pattern, "never matched")
        return node

    def _mark(self, body: list[ast.stmt], owner: ast.AST, label: str, position: int = 0) -> None:
        """The new statement shares the line of the next one, so that tests which count lines see no difference."""
        (statement,) = _parse(f"__taken__[{self._number(owner, label)}] = 1", body[position] if body else owner)
        body.insert(position, statement)

    def _marked(self, value: ast.expr, label: str) -> ast.expr:
        (call,) = _parse(f"__taken__.__setitem__({self._number(value, label)}, 1)", value)
        return ast.copy_location(ast.BoolOp(ast.Or(), [call.value, value]), value)

    def _number(self, node: ast.AST, label: str) -> int:
        self._branches.append(f"{self._path}:{node.lineno}: {label}: {self._lines[node.lineno - 1].strip()}")
        return len(self._branches) - 1


def _parse(code: str, place: ast.AST) -> list[ast.stmt]:
    tree = ast.parse(code)
    for node in ast.walk(tree):
        ast.copy_location(node, place)
    return tree.body


def instrument(directory: Path) -> None:
    """Write the changed bytecode of the packages in the current directory, and the list of their branches."""
    shutil.rmtree(directory, ignore_errors=True)
    branches: list[str] = []
    for path in sorted(path for package in PACKAGES for path in Path(package).rglob("*.py")):
        source = path.read_bytes()
        tree = _Instrumenter(path, branches).visit(ast.parse(source))
        first = sum(getattr(one, "module", "") == "__future__" for one in tree.body) + bool(ast.get_docstring(tree))
        if tree.body[first:]:
            tree.body[first:first] = _parse(_PROLOGUE.format(path=str(directory / "taken")), tree.body[first])
        code = compile(tree, path.absolute(), "exec", dont_inherit=True)
        with patch.object(sys, "pycache_prefix", str(directory / "bytecode")):
            cached = Path(cache_from_source(path.absolute()))
        cached.parent.mkdir(parents=True, exist_ok=True)
        cached.write_bytes(MAGIC_NUMBER + _CHECKED_HASH + source_hash(source) + marshal.dumps(code))
    (directory / "branches.txt").write_text("\n".join(branches), "utf-8")
    (directory / "taken").write_bytes(bytes(len(branches)))
    (directory / "taken").chmod(0o666)  # Some tests run nodes as another user.


def report(directory: Path) -> None:
    branches = (directory / "branches.txt").read_text("utf-8").split("\n")
    missed = [one for one, taken in zip(branches, (directory / "taken").read_bytes(), strict=True) if not taken]
    missed.sort(key=lambda branch: (branch.split(":")[0], int(branch.split(":")[1])))
    (directory / "missed.txt").write_text("".join(f"{branch}\n" for branch in missed), "utf-8")
    totals, misses = (Counter(name for one in some for name in _packages(one)) for some in (branches, missed))
    print(f"{'package':<24}{'branches':>9}{'missed':>9}{'taken':>9}")
    for name, total in sorted(totals.items()):
        print(f"{name:<24}{total:>9,}{misses[name]:>9,}{1 - misses[name] / total:>9.2%}")
    print(f"The missed branches are listed in {os.path.relpath(directory / 'missed.txt')}.")


def _packages(branch: str) -> set[str]:
    """Return the top-level package of a branch, and its subpackage if it has one."""
    folders = Path(branch.partition(":")[0]).parent.parts
    return {folders[0], "/".join(folders[:2])}


def main(command: list[str]) -> int:
    directory, status = Path("build/coverage").absolute(), 0
    if command:
        instrument(directory)
        cache = {"PYTHONPYCACHEPREFIX": str(directory / "bytecode"), "PYTHONDONTWRITEBYTECODE": ""}
        status = subprocess.call(command, env=os.environ | cache)
    elif not (directory / "taken").exists():
        sys.exit(__doc__)
    report(directory)
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
