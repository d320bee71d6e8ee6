"""Builds vaultdb-client from the sources of vaultdb. It contains `Client`, `AsyncClient` and the modules that they
import.

The `vaultdb` package has the same modules, but each package can be installed, upgraded and removed independently. pip
does not track shared files, so if both installed vaultdb/__init__.py, removing one would break the other. Nor can
`vaultdb` depend on this package instead of including its files, because `pip install git+URL` would then have to find
this package on an index.

This package therefore installs its modules in a separate directory, vaultdb-client/vaultdb, along with a loader module,
vaultdb.py, that imports them. If the full `vaultdb` package is installed, Python uses that instead, because a package
directory takes precedence over a module. Type checkers find the modules through a .pth file.
"""

import ast
import os
import shutil
from pathlib import Path

from setuptools import find_packages, setup
from setuptools.command.build_py import build_py

HERE = Path(__file__).resolve().parent
SOURCE = HERE.parents[1]
DIRECTORY = "vaultdb-client"
README_TEXT = f"""The modules of the package {DIRECTORY}. Python finds them by vaultdb.py, beside this directory.
"""
"""The text of a README that explains the directory. It is also needed because pip does not remove a directory that
contains only subdirectories.
"""


LOADER_SOURCE = f'''"""Loads the package `vaultdb` from {DIRECTORY}, or from a checkout that is in sys.path too."""

import os
import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec

_here = os.path.dirname(os.path.realpath(__file__))
_others = [place for place in sys.path if os.path.realpath(place) != _here]
_spec = PathFinder.find_spec(__name__, [*_others, os.path.join(_here, "{DIRECTORY}")])
sys.modules[__name__] = module_from_spec(_spec)
_spec.loader.exec_module(sys.modules[__name__])
'''


def modules() -> "list[Path]":
    """Return the source files that `vaultdb` and `vaultdb.client` import, directly, indirectly or lazily.

    These two packages list their lazy imports under TYPE_CHECKING. In modules other than `__init__.py`, such imports
    are ignored.
    """
    found = [Path("vaultdb/__init__.py"), Path("vaultdb/client/__init__.py")]
    found += [Path("vaultdb/tls.py"), Path("vaultdb/tokens.py")]  # pickles of earlier releases refer to these
    for path in found:  # the list grows during the loop
        tree = ast.parse((SOURCE / path).read_text(encoding="utf-8"))
        if path.name != "__init__.py":
            tree.body = [node for node in tree.body if not ast.unparse(node).startswith("if TYPE_CHECKING:")]
        for node in ast.walk(tree):
            if isinstance(node, ast.ImportFrom) and node.module:
                names = [node.module, *(f"{node.module}.{alias.name}" for alias in node.names)]
            elif isinstance(node, ast.Import):
                names = [alias.name for alias in node.names]
            else:
                continue
            for name in names:
                place = Path(*name.split("."))
                for file in (place.with_suffix(".py"), place / "__init__.py", place.parent / "__init__.py"):
                    if name.startswith("vaultdb") and file not in found and (SOURCE / file).is_file():
                        found.append(file)
    return found


class BuildBeside(build_py):
    def finalize_options(self) -> None:
        super().finalize_options()
        self.site_packages = self.build_lib
        self.build_lib = os.path.join(self.build_lib, DIRECTORY)

    def run(self) -> None:
        super().run()
        Path(self.site_packages, "vaultdb.py").write_text(LOADER_SOURCE, encoding="ascii")
        Path(self.site_packages, f"{DIRECTORY}.pth").write_text(f"{DIRECTORY}\n", encoding="ascii")
        Path(self.build_lib, "README.txt").write_text(README_TEXT, encoding="ascii")


if not (HERE / "PKG-INFO").exists():  # a source distribution already contains the modules
    shutil.rmtree(HERE / "vaultdb", ignore_errors=True)
    for file in [*modules(), Path("vaultdb/py.typed"), Path("LICENSE")]:
        (HERE / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(SOURCE / file, HERE / file)

setup(packages=find_packages(include=["vaultdb*"]), cmdclass={"build_py": BuildBeside})
