"""Say which options would open what a command was denied, and no more than that."""

import os
import re
import shlex
from pathlib import Path

from fleettrio.boundary.places import is_below
from fleettrio.boundary.rules import Boundary

_PATH = re.compile(r"""(?<![\w.])~?/[^\s'"`‘’:,;()<>\[\]]*[^\s'"`‘’:,;()<>\[\].]""")
_MAX_PATHS = 200
_MAX_OPTIONS = 6


def named_paths(output: str) -> list[str]:
    """Return the absolute paths in a command's output, resolved."""
    found = dict.fromkeys(_PATH.findall(output.replace("\0", " ")))
    return [os.path.realpath(os.path.expanduser(path)) for path in [*found][-_MAX_PATHS:]]


def advise(boundary: Boundary, output: str, used: dict[str, str]) -> str:
    """Return a line for the end of `output`, or "". `used` is from `Accesses`, for the same command outside."""
    named = named_paths(output)
    sockets = {path: "write" for path in named if Path(path).is_socket() and not boundary.may_connect(path)}
    confirmed = sockets | {path: access for path, access in used.items() if path in named}
    # Not every folder can be watched.
    unwatched = {path: "read" for path in named if os.path.isfile(path) and boundary.hides(path)}
    denied = confirmed or used or unwatched
    options = dict.fromkeys(_option(boundary, path, access) for path, access in denied.items())
    if not options:
        return ""
    more = f", and {len(options) - _MAX_OPTIONS} more" if len(options) > _MAX_OPTIONS else ""
    listed = ", ".join([*options][:_MAX_OPTIONS]) + more
    if denied is used:  # the kernel does not say which process it was
        return f"[while it passed outside, it or another of your programs used what these would open: {listed}]"
    return f"[the boundary denied what these would open: {listed}]"


def _option(boundary: Boundary, path: str, access: str) -> str:
    """A rule needs something that exists, so a file that came and went needs its folder."""
    folder = os.path.dirname(path)
    is_gone = not os.path.exists(path)
    if is_gone and is_below(boundary.home, [folder]):
        return "HOME=$(mktemp -d) before the command"
    place = folder if is_gone else path
    if is_below(place, [boundary.home]):
        return f"--{access} ~/{shlex.quote(os.path.relpath(place, boundary.home))}"
    return f"--{access} {shlex.quote(place)}"
