"""The layout of the copy of fleettrio that `fleettrio connect` installs. Other releases read it, so it is fixed.

current, previous     links to folders in builds/
builds/NAME/          a virtual environment
runtime/NAME/         Python, tmux or both, from conda-forge
partial-NAME/         an archive that is being unpacked
"""

import os
import sys

DATA, LINKS = ".local/share/fleettrio", ".local/bin"
"""Relative to HOME: the folder described above, and the one with links to `PROGRAMS`."""
PACKAGES = "packages"
"""In a build: fleettrio and its dependencies. The path is the same for every version of Python."""
COMMANDS = "commands"
"""In a build: the folder that comes first on the PATH, with `PROGRAMS` and, if needed, tmux."""
MANIFEST = "manifest.json"
"""In a build: the CRC-32 of each file, by its relative path."""
ORIGIN = "installed-by-connect"
"""In a build: three lines, with its version, and the platform and name of the machine that it was made for."""
PROGRAMS = {
    "fleettrio": "fleettrio",
    "fleettrio-hook": "fleettrio.clients.hook",
    "fleettrio-bridge": "fleettrio.bridge",
}
"""The module that each program runs."""


def own_copy() -> str:
    """Return the build that this process runs from, if `connect` installed it, and otherwise an empty string."""
    return sys.prefix if os.path.exists(f"{sys.prefix}/{ORIGIN}") else ""


def removable_paths() -> list[str]:
    """Return all that `connect` has installed for this process's copy. A RabbitMQ beside it is not part of that."""
    data = os.path.dirname(own_copy())
    links = (os.path.expanduser(f"~/{LINKS}/{name}") for name in PROGRAMS)
    paths = [link for link in links if os.path.islink(link) and os.readlink(link).startswith(f"{data}/")]
    paths += (f"{data}/{name}" for name in ("current", "previous", "builds", "builds.lock", "runtime"))
    return list(filter(os.path.lexists, paths))
