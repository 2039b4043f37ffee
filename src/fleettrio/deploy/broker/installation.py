"""Find the installed RabbitMQ, or say how to install it."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from fleettrio.errors import FleetTrioError

DOWNLOADED_SERIES = "4.2"
"""The newest RabbitMQ that has been tested."""
_SERVER_FOLDERS = ("/usr/lib/rabbitmq/bin", "/usr/local/sbin", "/opt/homebrew/sbin")
_INSTALL_COMMANDS = {
    "apt-get": "sudo apt-get install rabbitmq-server",
    "dnf": "sudo dnf install rabbitmq-server",
    "zypper": "sudo zypper install rabbitmq-server",
    "pacman": "sudo pacman -S rabbitmq",
}
_OWN_PREFIX = "~/.local/share/fleettrio/rabbitmq"
_WITHOUT_ROOT = (
    f"micromamba create --yes --prefix {_OWN_PREFIX} --channel conda-forge rabbitmq-server={DOWNLOADED_SERIES}"
)
_PROGRAM_LIMIT_S = 60.0


class BrokerNodeError(FleetTrioError):
    """A private RabbitMQ node could not be started, or an administration command failed."""


class RabbitMQMissing(BrokerNodeError):
    """No RabbitMQ is installed, and none has been selected."""


def own_prefix() -> Path:
    """Return the folder of the conda environment into which RabbitMQ is downloaded."""
    return Path(os.path.expanduser(_OWN_PREFIX))


def server_folder(preferred: str = "") -> str:
    """Find the directory of the real `rabbitmq-server`. Raise `BrokerNodeError` if there is none.

    The environment variable `RABBITMQ_SBIN` selects an installation. Otherwise `preferred` is tried first and PATH
    late, because Debian's wrapper there switches user and runs the system's node.
    """
    if chosen := os.environ.get("RABBITMQ_SBIN"):
        if not _has_server(chosen):
            raise BrokerNodeError(
                f"RABBITMQ_SBIN: there is no rabbitmq-server in {chosen}",
                hint="correct or unset that variable; without it, `fleettrio up --with-broker` finds or downloads one",
            )
        return os.path.abspath(chosen)
    for folder in (preferred, f"{own_prefix()}/lib/rabbitmq/sbin", *_SERVER_FOLDERS):
        if folder and _has_server(folder):
            return folder
    found = shutil.which("rabbitmq-server")
    if found is None:
        raise RabbitMQMissing(
            "RabbitMQ is not installed on this machine",
            hint=f"`fleettrio up --with-broker` and `fleettrio demo` download it; to install it: {install_command()}",
        )
    return os.path.dirname(os.path.realpath(found))


def find_installation(server: str, erlang: str) -> tuple[str, str]:
    """Return the directories of RabbitMQ and of the Erlang for it, given the remembered ones.

    May raise `BrokerNodeError`. The remembered Erlang is dropped if it is gone or belongs to another RabbitMQ.
    """
    found = _behind_shim(server_folder(server))
    lib = Path(found).parent.parent
    if (lib.parent / "conda-meta").is_dir() and (lib / "erlang" / "bin" / "erl").exists():
        return found, str(lib / "erlang" / "bin")  # a conda environment has the Erlang that its RabbitMQ needs
    program = (found == server and shutil.which("erl", path=erlang)) or shutil.which("erl")
    return found, _erlang_folder(os.path.abspath(program)) if program else ""


def installed_version(server: str) -> str:
    """Return the version of the RabbitMQ whose scripts are in `server`, or an empty string if it cannot be told."""
    home = Path(server, "rabbitmq-server").resolve().parent.parent
    found = (re.fullmatch(r"rabbit-([0-9].*?)(\.ez)?", entry.name) for entry in home.glob("plugins/rabbit-*"))
    versions = {each[1] for each in found if each}
    return versions.pop() if len(versions) == 1 else ""


def selected_version(preferred: str) -> str:
    """Return the `installed_version` of the RabbitMQ that a start would select. May raise `BrokerNodeError`."""
    return installed_version(_behind_shim(server_folder(preferred)))


def _behind_shim(server: str) -> str:
    """Return the directory of the real scripts. A version manager's shims would not work with the node's HOME."""
    program = os.path.join(server, "rabbitmqctl")
    if installed_version(server) or not os.access(program, os.X_OK):
        return server
    with tempfile.NamedTemporaryFile() as settings:  # RabbitMQ's scripts source this file before they do anything
        settings.write(b'printf "\\n%s" "$RABBITMQ_HOME/sbin"; exit 0\n')
        settings.flush()
        found = _last_line([program, "version"], RABBITMQ_CONF_ENV_FILE=settings.name)
    return found if _has_server(found) else server


def _erlang_folder(program: str) -> str:
    """Return the directory of the Erlang that `program`, which may be a shim, runs."""
    if Path(program).resolve().with_name("start_clean.boot").exists():
        return os.path.dirname(program)  # not resolved: a link outlasts an upgrade
    command = [program, "-noshell", "-eval", 'io:format("~n~s", [code:root_dir()]), halt().']
    flags = f"+fnl {os.environ.get('ERL_AFLAGS', '')}"  # print the path's own bytes
    return os.path.join(_last_line(command, ERL_AFLAGS=flags), "bin")


def _last_line(command: list[str], **variables: str) -> str:
    """Run a program in the caller's environment, and return the last line of its output."""
    program, env = command[0], {**os.environ, **variables}
    hint = f"make `{os.path.basename(program)}` work in this terminal, then run `fleettrio up --with-broker`"
    try:
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, env=env, timeout=_PROGRAM_LIMIT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise BrokerNodeError(f"cannot run {program}: {error}", hint=hint) from error
    if result.returncode:
        output = (result.stderr or result.stdout).decode(errors="replace").strip()[:300]
        raise BrokerNodeError(f"{program} exited with code {result.returncode}: {output}", hint=hint)
    return os.fsdecode(result.stdout.rpartition(b"\n")[2])


def install_command() -> str:
    """Return the commands that install RabbitMQ on this platform, with and without root."""
    if sys.platform == "darwin":
        return "brew install rabbitmq"
    else:
        known = (command for manager, command in _INSTALL_COMMANDS.items() if shutil.which(manager))
        system = next(known, "install RabbitMQ 3.10 or newer: https://www.rabbitmq.com/docs/download")
        return f"{system}  # or, without root: {_WITHOUT_ROOT}"


def _has_server(folder: str) -> bool:
    return os.access(f"{folder}/rabbitmq-server", os.X_OK)
