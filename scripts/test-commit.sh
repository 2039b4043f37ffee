#!/usr/bin/env bash
# Usage: test-commit.sh COMMIT MAKE-ARGUMENT...
# Runs make on a copy of the commit in .snapshot, so that the working tree can change meanwhile. The copy keeps its own
# .venv and test results between runs.
set -euo pipefail
cd "$(dirname "$0")/.."
commit=$(git rev-parse --verify "$1^{commit}")
shift
export FLEETTRIO_TEST_MIRROR=${FLEETTRIO_TEST_MIRROR:-$PWD/.mirror}

[ -d .snapshot ] || git clone --quiet --shared --no-checkout . .snapshot
cd .snapshot
if command -v flock > /dev/null; then
    exec 9< .git
    flock --nonblock 9 || { echo "another run is using $PWD; wait for it or stop it" >&2; exit 1; }
fi
git checkout --quiet --force --detach "$commit"
git log -1 --format="testing %h in $PWD: %s"
make "$@" COMMIT= 9<&-
