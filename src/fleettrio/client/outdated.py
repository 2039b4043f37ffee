"""Refuse to use a daemon that was not restarted after an upgrade, if its release is too old."""

from fleettrio import __version__
from fleettrio._util.versions import FLOOR, predates
from fleettrio.client.errors import CallFailed
from fleettrio.errors import FAILED
from fleettrio.schema.runs import serves_stop

_FOR_RESTART = ("hello", "status", "doctor", "down")
"""The methods with which a daemon of any release is diagnosed and replaced."""


def check_daemon(version: str, method: str = "", params: object = None) -> None:
    """Raise `CallFailed` if the daemon is below the floor or, for a method of runs, older than this program."""
    if method in _FOR_RESTART or serves_stop(method, params):
        return
    if predates(version, __version__ if method.startswith("run.") else FLOOR):
        text = f"the running daemon is version {version[:40]}, but {__version__} is installed"
        raise CallFailed(text, hint="run `fleettrio restart`", reason="daemon-outdated", exit_code=FAILED)
