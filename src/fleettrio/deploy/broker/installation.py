"""Find the installed RabbitMQ, or say how to install it."""

from __future__ import annotations

import os
import shutil
import sys

from fleettrio.errors import FleetTrioError

__all__ = ("BrokerNodeError", "install_command", "server_folder")

_SERVER_FOLDERS = ("/usr/lib/rabbitmq/bin", "/usr/local/sbin", "/opt/homebrew/sbin")
_INSTALL_COMMANDS = {
    "apt-get": "sudo apt-get install rabbitmq-server",
    "dnf": "sudo dnf install rabbitmq-server",
    "zypper": "sudo zypper install rabbitmq-server",
    "pacman": "sudo pacman -S rabbitmq",
}


class BrokerNodeError(FleetTrioError):
    """A private RabbitMQ node could not be started, or an administration command failed."""


def server_folder(preferred: str = "") -> str:
    """Find the directory of the real `rabbitmq-server`. Raise `BrokerNodeError` if there is none.

    The environment variable `RABBITMQ_SBIN` selects an installation. Otherwise `preferred` is tried first and PATH
    last, because Debian's wrapper there switches user and runs the system's node.
    """
    if chosen := os.environ.get("RABBITMQ_SBIN"):
        if not _has_server(chosen):
            raise BrokerNodeError(
                f"RABBITMQ_SBIN: there is no rabbitmq-server in {chosen}",
                hint=f"correct or unset that variable; to install RabbitMQ: {install_command()}",
            )
        return os.path.abspath(chosen)
    for folder in (preferred, *_SERVER_FOLDERS):
        if folder and _has_server(folder):
            return folder
    found = shutil.which("rabbitmq-server")
    if found is None:
        raise BrokerNodeError("RabbitMQ is not installed on this machine", hint=install_command())
    return os.path.dirname(os.path.realpath(found))


def install_command() -> str:
    """Return the command that installs RabbitMQ on this platform."""
    if sys.platform == "darwin":
        return "brew install rabbitmq"
    else:
        known = (command for manager, command in _INSTALL_COMMANDS.items() if shutil.which(manager))
        return next(known, "install RabbitMQ 3.10 or newer: https://www.rabbitmq.com/docs/download")


def _has_server(folder: str) -> bool:
    return os.access(f"{folder}/rabbitmq-server", os.X_OK)
