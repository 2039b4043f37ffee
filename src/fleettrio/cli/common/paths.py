"""Resolve the working directory and the paths given on the command line."""

import os

from fleettrio.errors import FleetTrioError


class DirectoryDeleted(FleetTrioError):
    """The command needs the working directory, which no longer exists."""

    def __init__(self) -> None:
        super().__init__(
            "the working directory has been deleted", hint="change to another directory, then run the command again"
        )


def working_directory() -> str:
    """Return the working directory, or an empty string if it has been deleted."""
    try:
        return os.getcwd()
    except FileNotFoundError:
        return ""


def reportable_directory(*, required: bool) -> str:
    """Return the working directory for a request to the daemon, which accepts only UTF-8.

    If it has been deleted or has another encoding, return an empty string, or raise `FleetTrioError` if `required`.
    """
    try:
        return os.getcwd().encode("utf-8", "surrogateescape").decode()
    except FileNotFoundError:
        problem: FleetTrioError = DirectoryDeleted()
    except UnicodeError:
        problem = FleetTrioError("the name of the working directory is not UTF-8", hint="rename it, or use another")
    if required:
        raise problem
    return ""


def expand_home(path: str) -> str:
    """Expand a leading `~`, which shells leave alone in `--file=~/x`, unless the path exists as written."""
    return path if os.path.lexists(path) else os.path.expanduser(path)
