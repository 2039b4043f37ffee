"""The guide to containers, and what its wrapper needs to run the working tree."""

import shlex
import shutil
import sys
from pathlib import Path

from fleettrio.testing.agents.room import SOURCE

GUIDE = (Path(__file__).resolve().parents[3] / "docs/how-to/containers.md").read_text("utf-8")


def bwrap_wrapper(*paths):
    """Return a script that runs bubblewrap with further mounts: the working tree, which replaces an installation."""
    mounts = [part for path in (sys.base_prefix, sys.prefix, SOURCE, *paths) for part in ("--ro-bind", path, path)]
    return f'exec {shlex.join(map(str, [shutil.which("bwrap"), *mounts]))} "$@"'
