"""Install this build on the other machine."""

from __future__ import annotations

from fleettrio.ssh.probe import Machine
from fleettrio.ssh.shell import ConnectError, Login

__all__ = ("install",)


def install(login: Login, machine: Machine) -> Machine:
    """Return the machine as it is after the installation."""
    raise ConnectError("not-installed", f"{machine.node} has no fleettrio", f"install it on {login.destination}")
