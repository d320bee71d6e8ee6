#!/bin/sh
# Builds the Debian package of this checkout: packaging/build_deb.sh [DIRECTORY], dist/ if none is given.
#
# It contains a virtual environment, /opt/vaultdb, with the packages in requirements/run.lock. It uses the Python of the
# Debian release that this is built on, and is for that release and architecture. It needs python3-venv, and the network
# for the packages. It compiles the modules that compiled.py lists, which needs gcc and python3-dev; VAULTDB_COMPILED=0
# skips that. DEBFULLNAME and DEBEMAIL name the maintainer; by default, it is the author of the last commit.
set -eu

source=$(cd "$(dirname "$0")/.." && pwd)
output=${1:-$source/dist}
python=/usr/bin/python3
prefix=/opt/vaultdb
locked="install -qq --disable-pip-version-check --no-input --no-compile --require-hashes --only-binary :all:"

"$python" -c 'import ensurepip, venv' 2>/dev/null || { echo "Error: venv is missing; apt install python3-venv" >&2; exit 1; }
export VAULTDB_COMPILED="${VAULTDB_COMPILED:-1}"
if [ "$VAULTDB_COMPILED" = 1 ] && ! { command -v gcc && command -v "$python-config"; } >/dev/null; then
    echo "Warning: building without compiled modules, which is slower; for them, apt install gcc python3-dev" >&2
    VAULTDB_COMPILED=0
fi
author=$(git -C "$source" log -1 --format='%an <%ae>' 2>/dev/null) || true
maintainer=${DEBEMAIL:+${DEBFULLNAME:-The VaultDB authors} <$DEBEMAIL>}
maintainer=${maintainer:-${author:-The VaultDB authors <root@$(hostname)>}}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
umask 022
root=$work/root
mkdir -p "$root" "$work/source" "$output"

# Build the wheel with the pinned tools. Use a copy of the source, because building leaves files behind.
(cd "$source" && cp -r --parents vaultdb monitor config packaging/compiled.py packaging/monitoring pyproject.toml \
    setup.py README.md LICENSE "$work/source")
"$python" -I "$source/vaultdb/cli/commit.py" >"$work/source/vaultdb/cli/commit.txt"
"$python" -m venv "$work/tools"
tools='setuptools|mypy|mypy-extensions|ast-serialize|librt|pathspec|types-greenlet|types-psutil'
awk "/^[^ ]/ { wanted = /^($tools)==/ } wanted" "$source/requirements/dev.lock" >"$work/tools.txt"
# shellcheck disable=SC2086  # options
"$work/tools/bin/pip" $locked -r "$work/tools.txt" -r "$source/requirements/run.lock" # mypyc reads their types
"$work/tools/bin/pip" wheel -q --no-deps --no-index --no-build-isolation -w "$work" "$work/source"

# Create the environment, and remove the build directory's path from it.
"$python" -m venv --without-pip "$root$prefix"
# shellcheck disable=SC2086
"$work/tools/bin/pip" --python "$root$prefix/bin/python3" $locked -r "$source/requirements/run.lock"
"$work/tools/bin/pip" --python "$root$prefix/bin/python3" install -qq --disable-pip-version-check --no-input \
    --no-compile --no-deps --no-index --find-links "$work" vaultdb
find "$root$prefix/bin" ! -name 'python*' ! -name vaultdb -type f -delete
sed -i "s|$root||" "$root$prefix/bin/vaultdb" "$root$prefix/pyvenv.cfg"
"$python" -m compileall -q -s "$root" -p / --invalidation-mode checked-hash "$root$prefix/lib"
if grep -rlF "$work" "$root"; then
    echo "Error: the files listed above contain the path of the temporary build directory" >&2
    exit 1
fi

install -d "$root/usr/bin" "$root/usr/share/doc/vaultdb"
ln -s "$prefix/bin/vaultdb" "$root/usr/bin/vaultdb"
ln -s "$prefix/share/vaultdb" "$root/usr/share/vaultdb"
for completion in bash:bash-completion/completions/vaultdb zsh:zsh/vendor-completions/_vaultdb \
    fish:fish/vendor_completions.d/vaultdb.fish; do
    install -d "$(dirname "$root/usr/share/${completion#*:}")"
    "$root$prefix/bin/python3" -m vaultdb.cli completion "${completion%%:*}" >"$root/usr/share/${completion#*:}"
done
(
    cd "$source/packaging"
    install -D -m 644 -t "$root/usr/lib/systemd/system" vaultdb.service vaultdb-monitor.service vaultdb-archive.service
    install -D -m 644 vaultdb.sysusers "$root/usr/lib/sysusers.d/vaultdb.conf"
    install -D -m 644 vaultdb.tmpfiles "$root/usr/lib/tmpfiles.d/vaultdb.conf"
    install -D -m 644 -t "$root/etc/vaultdb" node.env
    install -D -m 755 -t "$root/DEBIAN" debian/postinst debian/prerm debian/postrm
    install -m 644 debian/conffiles "$root/DEBIAN"
)
(cd "$source" && cp -r README.md ARCHITECTURE.md CONTRIBUTING.md CHANGELOG.md docs examples "$root/usr/share/doc/vaultdb")
cp "$source/LICENSE" "$root/usr/share/doc/vaultdb/copyright"
find "$root/usr/share/doc" -name __pycache__ -prune -exec rm -r {} +

release=$("$root$prefix/bin/python3" -c 'import vaultdb; print(vaultdb.__version__)')
architecture=$(dpkg --print-architecture)
version=$release$("$source/packaging/build_number.sh")
sed -e "s/@VERSION@/$version/" -e "s/@ARCHITECTURE@/$architecture/" -e "s/@KIB@/$(du -sk "$root" | cut -f1)/" \
    -e "s/@MAINTAINER@/$maintainer/" -e "s/@PYTHON@/$("$python" -c 'import sys
major, minor = sys.version_info[:2]
print(f"python3 (>= {major}.{minor}), python3 (<< {major}.{minor + 1})")')/" \
    "$source/packaging/debian/control" >"$root/DEBIAN/control"
dpkg-deb --root-owner-group --build "$root" "$output/vaultdb_${release}_$architecture.deb"
