"""Choose the service manager, and describe the services that a home needs."""

import os
import sys
from collections.abc import Mapping
from pathlib import Path

from fleettrio._util.environment import inheritable
from fleettrio.config.paths import Paths
from fleettrio.deploy.services.launchd import Launchd
from fleettrio.deploy.services.manager import Manager, Role, Service
from fleettrio.deploy.services.systemd import Systemd

_COMMANDS: Mapping[Role, tuple[str, ...]] = {
    "broker": ("fleettrio", "broker", "run"),
    "daemon": ("fleettrio", "up", "--foreground", "--login-env"),
    "courier": ("fleettrio.bridge", "run", "--login-env"),
}
_CARRIED = (
    *("FLEETTRIO_", "XDG_CONFIG_HOME", "XDG_STATE_HOME", "LC_ALL", "LC_CTYPE", "LANG", "TMUX_TMPDIR"),
    *("RABBITMQ_SBIN", "SSL_CERT_FILE", "SSL_CERT_DIR", "LD_LIBRARY_PATH"),
)
"""Prefixes of the variables that a service file records. Others, such as API keys, never reach the file."""


def platform_manager(paths: Paths, env: Mapping[str, str]) -> Manager:
    """Return this platform's manager, which may be unreachable."""
    return Launchd(paths, env) if sys.platform == "darwin" else Systemd(paths, env)


def log_file(paths: Paths, role: Role) -> Path:
    """Return the file that receives the service's output."""
    logs = {"broker": "broker/supervisor.log", "daemon": paths.log_file.name, "courier": paths.courier_log_file.name}
    return paths.state_dir / logs[role]


def describe_service(role: Role, paths: Paths, caller: Mapping[str, str]) -> Service:
    """Return the service that runs this installation of fleettrio for the home that `caller` selects."""
    env = {name: value for name, value in inheritable(caller).items() if name.startswith(_CARRIED)}
    env["HOME"] = caller.get("HOME") or os.path.expanduser("~")
    if env.get("FLEETTRIO_HOME"):
        env["FLEETTRIO_HOME"] = str(paths.config_dir)
    else:  # explicit, because the manager's own environment may select another home
        env["FLEETTRIO_HOME"] = ""
        env["XDG_CONFIG_HOME"], env["XDG_STATE_HOME"] = str(paths.config_dir.parent), str(paths.state_dir.parent)
    folders = [*caller.get("PATH", "").split(os.pathsep), os.path.dirname(sys.executable), "/usr/bin", "/bin"]
    env["PATH"] = os.pathsep.join(dict.fromkeys(filter(os.path.isabs, folders)))
    source = str(Path(__file__).resolve().parents[3])
    if source in map(os.path.realpath, caller.get("PYTHONPATH", "").split(os.pathsep)):
        env["PYTHONPATH"] = source  # fleettrio runs from a checkout
    # -P prevents imports from the current directory.
    argv = (sys.executable, "-P", "-m", *_COMMANDS[role])
    return Service(role, f"fleettrio {role} ({paths.state_dir})", argv, env, log_file(paths, role))
