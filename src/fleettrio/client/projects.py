"""Keep a pool task in the project that its sender works in."""

import contextlib
import os

from fleettrio.schema import Send


def keep_in_project(request: Send) -> None:
    """Give a pool task the working directory, unless it has one."""
    if request.any and not (request.cwd or request.directory):
        with contextlib.suppress(OSError, UnicodeError):
            request.directory = os.getcwdb().decode()
