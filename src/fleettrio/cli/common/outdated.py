"""Detect a daemon that runs other code than this command, as it does between an upgrade and a restart."""

from __future__ import annotations

import os

from fleettrio import __version__
from fleettrio._util.build_id import build_id
from fleettrio._util.locations import SOCKET_VARIABLE
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.display import one_line
from fleettrio.errors import FleetTrioError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from fleettrio.client.errors import CallFailed
    from fleettrio.client.link import Link
    from fleettrio.schema import Check, Status

_UNSUPPORTED = ("no-such-method", "bad-request")
"""The reasons with which a daemon refuses a method or a parameter that it lacks."""


def build_problem(status: Status) -> Check | None:
    """Return a failing check if `status` comes from another build than this command, on the same host."""
    if status.build == build_id() or os.environ.get(SOCKET_VARIABLE):
        return None
    from fleettrio.schema import Check

    if status.version != __version__:
        detail = f"the daemon is version {one_line(status.version, 40)} but this command is {__version__}"
    else:
        detail = f"the daemon runs another build of version {__version__} than this command"
    return Check("build", ok=False, detail=detail, fix="fleettrio restart", reason="daemon-outdated")


def fetch_status(client: Link) -> Status:
    """Return the daemon's status, with a difference in builds as its first problem."""
    status: Status = client.call("status", {})
    if check := build_problem(status):
        status.problems.insert(0, f"{check.detail}: {check.fix}")
        status.checks.insert(0, check)
        status.next_step = check.fix
        status.out_of_date = "; ".join(filter(None, (check.detail, status.out_of_date)))
    return status


def hint_for(error: CallFailed) -> str:
    """Return the error's hint, or ask for a restart if a daemon of another build did not understand the request."""
    import contextlib

    if error.reason in _UNSUPPORTED:
        with contextlib.suppress(FleetTrioError), connect(warns=False) as client:
            if check := build_problem(client.call("status", {})):
                return f"{check.detail}, so it may not support this request; run `{check.fix}`"
    return error.hint
