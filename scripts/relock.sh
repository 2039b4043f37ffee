#!/usr/bin/env bash
# Regenerates requirements.lock, with hashes, from the version ranges in pyproject.toml.
set -euo pipefail
cd "$(dirname "$0")/.."

tools=$(mktemp -d)
trap 'rm -rf "$tools"' EXIT
.venv/bin/python -m venv "$tools/venv"
"$tools/venv/bin/pip" install --quiet pip-tools
[ ! -e requirements.lock ] || cp requirements.lock "$tools/lock" # keeps the current pins; delete the file to upgrade everything
"$tools/venv/bin/pip-compile" --quiet --generate-hashes --allow-unsafe --strip-extras --no-header --no-annotate \
    --no-emit-index-url --no-emit-find-links --no-emit-trusted-host \
    --extra build --extra test --extra check --output-file "$tools/lock" pyproject.toml
{
    echo "# Every package that fleettrio runs, tests and checks with, pinned by hash for Python 3.15 (Linux, macOS)."
    echo '# Made by `scripts/relock.sh` from pyproject.toml; do not edit by hand.'
    sed '/^# The following packages are considered/d; /^$/d' "$tools/lock"
} > requirements.lock
