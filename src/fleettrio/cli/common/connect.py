"""The way of a command to its daemon: which socket, which token.

Who may change the fleet: the person of this host, never an agent.

Rules: a running daemon knows its agents by process, terminal and token, so its word decides. Where none runs, only the
environment can tell: the operator's token is the person, another token or a harness's mark is an agent.
"""

from __future__ import annotations

import hmac
import os
import sys
from collections.abc import Mapping

import msgspec

from fleettrio import __version__
from fleettrio.api.auth.processes import HARNESS_MARKS
from fleettrio.client.connection import CallFailed, Client, ConnectionLost, DaemonMissing
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.environment import encode_environment, inheritable
from fleettrio.errors import ConfigError
from fleettrio.identity.keys import read_operator_token
from fleettrio.schema import Attach, Attached, Empty, Reloaded

__all__ = ("attach_with", "connect", "reload_daemon", "require_person", "try_connect")

TOKEN_VARIABLE = "FLEETTRIO_TOKEN"  # noqa: S105  the variable's name


def connect() -> Client:
    """A client of this home's daemon. Raises DaemonMissing (exit 7) when none runs."""
    client = Client.connect(resolve_paths(os.environ).socket, os.environ.get(TOKEN_VARIABLE, ""))
    if client.welcome.version != __version__:
        print(
            f"note: the daemon is version {client.welcome.version}, this command {__version__}; "
            "`fleettrio down` and `fleettrio up` bring them together",
            file=sys.stderr,
        )
    return client


def try_connect() -> Client | None:
    """A client, or None when no daemon runs."""
    try:
        return connect()
    except DaemonMissing:
        return None


def attach_with(client: Client, request: Attach, env: Mapping[str, str]) -> Attached:
    """Attach an agent whose command or transport is to use `env`."""
    encoded = encode_environment(inheritable(env))
    try:
        attached: Attached = client.call("attach", msgspec.structs.replace(request, env=encoded or msgspec.UNSET))
    except CallFailed as error:
        if error.reason != "bad-request" or not encoded:
            raise
        attached = client.call("attach", request)  # a daemon that was started before an upgrade does not know `env`
        print("note: the running daemon is older and uses its own environment; restart it", file=sys.stderr)
    return attached


def reload_daemon() -> None:
    """Tell a running daemon to read its fleet file again, and say that it did, or what it cannot take up while it runs.

    A daemon that refuses says why on standard error.
    """
    try:
        client = try_connect()
        if client is None:
            return
        with client:
            reloaded: Reloaded = client.call("reload", Empty())
    except (CallFailed, ConnectionLost) as problem:
        print(f"note: the running daemon did not take it: {problem}", file=sys.stderr)
        if problem.hint:
            print(f"hint: {problem.hint}", file=sys.stderr)
        return
    if reloaded.out_of_date:
        print(f"{reloaded.out_of_date}: `fleettrio down`, then `fleettrio up`")
    else:
        print("the running daemon took it")


def require_person(paths: Paths) -> None:
    """Return when this host's person runs this command. Raises `ConfigError` when an agent does, or nobody says who."""
    client = try_connect()
    if client is None:
        agent = _agent_by_environment(paths)
    else:
        with client:
            told = client.welcome
        agent = "" if told.is_person else told.caller_problem or f"the daemon says that {told.caller} is calling"
    if agent:
        raise ConfigError(
            [f"only the person of this host may change the fleet, not an agent: {agent}"],
            hint=f"run it in a terminal of your own, outside any agent and without {TOKEN_VARIABLE}",
        )


def _agent_by_environment(paths: Paths) -> str:
    """What in the environment shows that an agent runs this; empty when nothing does."""
    token = os.environ.get(TOKEN_VARIABLE, "")
    if token:
        operator = read_operator_token(paths)
        is_operator = operator is not None and hmac.compare_digest(token.encode(), operator.encode())
        return "" if is_operator else f"{TOKEN_VARIABLE} is set here, and is not the operator's"
    marks = [mark for mark in HARNESS_MARKS if os.environ.get(mark)]
    return f"{marks[0]} is set here, as an agent's harness does" if marks else ""
