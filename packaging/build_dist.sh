#!/bin/sh
# Builds the packages `vaultdb` and `vaultdb-client`, each as source distribution and as wheel:
# packaging/build_dist.sh [DIRECTORY], dist/ if none is given. $PYTHON has pip and setuptools; .venv's by default.
# With VAULTDB_COMPILED=1 there is another wheel of `vaultdb`, for this Python and kind of machine (packaging/compiled.py).
set -eu

source=$(cd "$(dirname "$0")/.." && pwd)
python=${PYTHON:-$source/.venv/bin/python}
mkdir -p "${1:-$source/dist}"
output=$(cd "${1:-$source/dist}" && pwd)
is_compiled=${VAULTDB_COMPILED:-0}

# Prints the name of the archive.
archive() {
    cd "$source/$1"
    "$python" -c '
import contextlib, sys
from setuptools import build_meta
with contextlib.redirect_stdout(sys.stderr):
    name = build_meta.build_sdist(sys.argv[1])
print(name)' "$output" 2>"$output/build.log" || { cat "$output/build.log" >&2; exit 1; }
    rm -r "$output/build.log" ./*.egg-info
}

# Building wheels from the archives checks that the archives are complete, and excludes files left by earlier builds.
wheel() {
    "$python" -m pip wheel -qq --disable-pip-version-check --no-index --no-deps --no-build-isolation --no-cache-dir \
        -w "$output" "$output/$1"
}

export VAULTDB_COMPILED=0
server=$(archive .)
wheel "$server"
wheel "$(archive packaging/client)"
rm -r "$source/packaging/client/vaultdb" "$source/packaging/client/LICENSE" # copies, by its setup.py
if [ "$is_compiled" = 1 ]; then
    VAULTDB_COMPILED=1 wheel "$server"
fi
