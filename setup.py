"""Adds what pyproject.toml cannot say: config/ is installed with the package, as vaultdb/configurations; packages name
the commit that they were built from; and packages for servers have compiled modules.
"""

import os
import runpy
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from setuptools import find_packages, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

COMMIT = runpy.run_path("vaultdb/cli/commit.py")
CONFIGURATIONS = sorted(Path("config").glob("*.toml"))


def stamp(directory: str) -> None:
    """Write the commit into the copy of the source in `directory`."""
    path = Path(directory) / COMMIT["STAMP"]
    path.unlink(missing_ok=True)  # it may be a hard link to the source
    path.write_text(COMMIT["commit"]() + "\n", encoding="ascii")


class Archive(sdist):
    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        super().make_release_tree(base_dir, [*files, *map(str, CONFIGURATIONS), "packaging/compiled.py"])
        stamp(base_dir)


class Build(build_py):
    """Copies the configuration files. If config/ were declared as a package, or `package_dir` were omitted,
    vaultdb-client would take precedence over an editable installation (see packaging/client/setup.py).
    """

    def run(self) -> None:
        super().run()
        if not self.editable_mode:
            place = Path(self.build_lib, "vaultdb", "configurations")
            place.mkdir(parents=True, exist_ok=True)
            for path in CONFIGURATIONS:
                self.copy_file(str(path), str(place / path.name))
            stamp(self.build_lib)


class Compile(build_ext):
    """Compiles the C files on all cores. They belong to one extension, which setuptools would compile on one."""

    def build_extensions(self) -> None:
        compile_files = self.compiler.compile
        with ThreadPoolExecutor(os.cpu_count()) as pool:
            self.compiler.compile = lambda sources, **options: [
                *pool.map(lambda source: compile_files([source], **options)[0], sources)
            ]
            super().build_extensions()


is_compiled = os.environ.get("VAULTDB_COMPILED") == "1"

setup(
    packages=find_packages(include=["vaultdb*", "monitor*"]),
    package_dir={"": "."},
    ext_modules=runpy.run_path("packaging/compiled.py")["extensions"]() if is_compiled else [],
    cmdclass={"build_ext": Compile, "build_py": Build, "sdist": Archive},
)
