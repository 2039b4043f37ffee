"""Connect to the local daemon, using the socket path and token from the environment."""

from __future__ import annotations

import os
import sys
import time

from fleettrio import __version__
from fleettrio._util.locations import SOCKET_VARIABLE
from fleettrio.cli.common.output import for_reader, set_reader
from fleettrio.client.errors import CallFailed, ConnectionLost, DaemonEnded, DaemonMissing
from fleettrio.client.link import RECONNECT_S

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

    from fleettrio.client.connection import Client
    from fleettrio.client.link import Link
    from fleettrio.schema import Attach, Attached, Reloaded


TOKEN_VARIABLE = "FLEETTRIO_TOKEN"  # noqa: S105  a variable name, not a secret


def connect(*, warns: bool = True, waits: bool = True) -> Client:
    """Connect to the daemon. Raise `DaemonMissing` (exit code 7) if it is not running."""
    from fleettrio.client.connection import Client
    from fleettrio.config.paths import resolve_socket

    return connect_as(Client, resolve_socket(os.environ), warns=warns, waits=waits)


def connect_as[L: Link](kind: type[L], path: str | os.PathLike[str], *, warns: bool = True, waits: bool = True) -> L:
    """Connect to the socket at `path` with the given kind of client. If `warns`, report a daemon of another version.

    If `waits`, an unattended command waits for a daemon that is restarting.
    """
    deadline = time.monotonic() + (RECONNECT_S if waits and is_unattended() else 0.0)
    while True:
        try:
            client = kind.connect(path, os.environ.get(TOKEN_VARIABLE, ""))
            break
        except DaemonMissing, DaemonEnded:
            if time.monotonic() >= deadline:
                raise
        time.sleep(0.1)
    client.checks_release = True
    set_reader(is_operator=client.welcome.is_person)
    if warns and client.welcome.version != __version__:
        advice = "install the same version here" if os.environ.get(SOCKET_VARIABLE) else "run `fleettrio restart`"
        text = f"note: the daemon is version {client.welcome.version} but this command is {__version__}; {advice}"
        print(for_reader(text), file=sys.stderr)
    return client


def connect_in_background(*, warns: bool = True) -> Client:
    """Connect so that calls count neither as operator activity nor as the operator having seen their results."""
    client = connect(warns=warns)
    try:
        client.call("hello", {"token": os.environ.get(TOKEN_VARIABLE, ""), "version": __version__, "background": True})
    except BaseException:
        client.close()
        raise
    return client


def is_unattended() -> bool:
    """Return whether this runs within the command of a `--command` agent, where nobody could repeat it."""
    return "FLEETTRIO_MSG_ID" in os.environ


def try_connect(*, warns: bool = True) -> Client | None:
    """Connect to the daemon, or return None if it is not running."""
    try:
        return connect(warns=warns, waits=False)
    except DaemonMissing:
        return None


def attach_with_env(client: Client, request: Attach, env: Mapping[str, str]) -> Attached:
    """Attach an agent whose command or transport is to use `env`."""
    import msgspec

    from fleettrio._util.environment import encode_environment, inheritable

    encoded = encode_environment(inheritable(env))
    attached: Attached = client.call("attach", msgspec.structs.replace(request, env=encoded or msgspec.UNSET))
    return attached


def reload_daemon() -> None:
    """Ask the daemon, if it is running, to reload the fleet file.

    Print whether that worked or a restart is needed. Failures go to standard error.
    """
    try:
        client = try_connect()
        if client is None:
            return
        with client:
            reloaded: Reloaded = client.call("reload", {})
    except (CallFailed, ConnectionLost) as problem:
        print(f"note: the daemon failed to reload: {problem}", file=sys.stderr)
        if problem.hint:
            print(f"hint: {problem.hint}", file=sys.stderr)
        return
    if reloaded.out_of_date:
        print(f"{reloaded.out_of_date}: run `fleettrio restart`")
    else:
        print("daemon reloaded")
