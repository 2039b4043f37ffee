"""Find the installed RabbitMQ, or say how to install it."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from fleettrio.errors import FleetTrioError

__all__ = ("BrokerNodeError", "find_installation", "install_command", "server_folder")

_SERVER_FOLDERS = ("/usr/lib/rabbitmq/bin", "/usr/local/sbin", "/opt/homebrew/sbin")
_INSTALL_COMMANDS = {
    "apt-get": "sudo apt-get install rabbitmq-server",
    "dnf": "sudo dnf install rabbitmq-server",
    "zypper": "sudo zypper install rabbitmq-server",
    "pacman": "sudo pacman -S rabbitmq",
}
_ERLANG_LIMIT_S = 60.0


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


def find_installation(server: str, erlang: str) -> tuple[str, str]:
    """Return the directories of RabbitMQ and of the Erlang for it, given the remembered ones.

    May raise `BrokerNodeError`. The remembered Erlang is dropped if it is gone or belongs to another RabbitMQ.
    """
    found = server_folder(server)
    lib = Path(found).parent.parent
    if (lib.parent / "conda-meta").is_dir() and (lib / "erlang" / "bin" / "erl").exists():
        return found, str(lib / "erlang" / "bin")  # a conda environment has the Erlang that its RabbitMQ needs
    program = (found == server and shutil.which("erl", path=erlang)) or shutil.which("erl")
    return found, _erlang_folder(os.path.abspath(program)) if program else ""


def _erlang_folder(program: str) -> str:
    """Return the directory of the Erlang that `program` runs. A shim would not work in the node's environment."""
    if Path(program).resolve().with_name("start_clean.boot").exists():
        return os.path.dirname(program)  # not resolved: a link outlasts an upgrade
    command = [program, "-noshell", "-eval", 'io:format("~n~s", [code:root_dir()]), halt().']
    env = {**os.environ, "ERL_AFLAGS": f"+fnl {os.environ.get('ERL_AFLAGS', '')}"}  # print the path's own bytes
    hint = "make `erl` work in this terminal, then run `fleettrio up --with-broker`"
    try:
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, env=env, timeout=_ERLANG_LIMIT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise BrokerNodeError(f"cannot run {program}: {error}", hint=hint) from error
    if result.returncode:
        output = (result.stderr or result.stdout).decode(errors="replace").strip()[:300]
        raise BrokerNodeError(f"{program} exited with code {result.returncode}: {output}", hint=hint)
    return os.path.join(os.fsdecode(result.stdout.rpartition(b"\n")[2]), "bin")


def install_command() -> str:
    """Return the command that installs RabbitMQ on this platform."""
    if sys.platform == "darwin":
        return "brew install rabbitmq"
    else:
        known = (command for manager, command in _INSTALL_COMMANDS.items() if shutil.which(manager))
        return next(known, "install RabbitMQ 3.10 or newer: https://www.rabbitmq.com/docs/download")


def _has_server(folder: str) -> bool:
    return os.access(f"{folder}/rabbitmq-server", os.X_OK)
