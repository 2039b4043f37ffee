"""Restrict administrative commands to the host's operator.

A running daemon identifies the caller by process, terminal and token, and its decision is final. Without a daemon,
only the environment is checked: the operator token identifies the operator, while any other token or a harness's
marker variable identifies an agent. This home's set-up and checks are never the operator.
"""

import hmac
import os

from fleettrio._util.environment import HARNESS_MARKS
from fleettrio.cli.common.connect import TOKEN_VARIABLE, try_connect
from fleettrio.config.paths import Paths
from fleettrio.errors import ConfigError
from fleettrio.identity.keys import read_operator_token


def require_operator(paths: Paths) -> None:
    """Raise `ConfigError` if the caller is an agent or cannot be identified as the operator."""
    client = try_connect()
    if client is None:
        reason = _detect_agent(paths)
    else:
        with client:
            welcome = client.welcome
        reason = "" if welcome.is_person else welcome.caller_problem or f"the caller is {welcome.caller}"
    if reason:
        hint = "give the command to the operator, to run in a terminal outside any agent"
        if TOKEN_VARIABLE in os.environ:
            hint += f" and without {TOKEN_VARIABLE}"
        raise ConfigError([f"only this host's operator can run this command: {reason}"], hint=hint)


def _detect_agent(paths: Paths) -> str:
    """Describe how the environment identifies the caller as an agent. Return an empty string if it does not."""
    if paths.command_mark in os.environ:
        return "the caller was started by a set-up command or a check"
    token = os.environ.get(TOKEN_VARIABLE, "")
    if token:
        operator = read_operator_token(paths)
        is_operator = operator is not None and hmac.compare_digest(token.encode(), operator.encode())
        return "" if is_operator else f"{TOKEN_VARIABLE} is set and is not the operator token"
    marks = [mark for mark in HARNESS_MARKS if os.environ.get(mark)]
    return f"{marks[0]} is set, which indicates an agent" if marks else ""
