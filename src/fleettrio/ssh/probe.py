"""Find out what the other machine has."""

from __future__ import annotations

import msgspec

from fleettrio.ssh.shell import Login

__all__ = ("Machine", "probe")


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """The other machine, as far as a shell can tell."""

    node: str
    """Its own name."""
    summary: str
    """Its system, Python and tmux, for the user."""
    command: tuple[str, ...] = ()
    """The words that run its fleettrio on the home that its user has. Empty if it has none."""
    is_users_own: bool = False
    """Whether the user installed that one, and not `connect`."""
    program: str = "fleettrio"
    """How the user names the program in `ssh DEST PROGRAM`."""


def probe(login: Login) -> Machine:
    script = 'uname -n; uname -sm; [ ! -x .fleettrio/bin/fleettrio ] || echo "$HOME/.fleettrio/bin/fleettrio"'
    node, system, *found = login.run(f"examining {login.destination}", script).splitlines()
    return Machine(node=node, summary=system, command=tuple(found), is_users_own=bool(found))
