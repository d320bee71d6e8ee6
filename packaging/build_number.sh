#!/bin/sh
# Prints the suffix of the Debian package's version, such as +20261222.033000, because apt upgrades a package only if
# its version changes. The suffix is the commit time, or the build time if there are uncommitted changes.
set -eu
git="git --git-dir=$(dirname "$0")/../.git --work-tree=$(dirname "$0")/.."
seconds=$(date +%s)
if [ -z "$($git status --porcelain 2>&1)" ]; then
    seconds=$($git log -1 --format=%ct)
fi
date -u -d "@$seconds" ++%Y%m%d.%H%M%S
