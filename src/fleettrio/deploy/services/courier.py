"""Inspect the bridge courier through its files, which are all that it shares with the rest of fleettrio."""

import os
from collections.abc import Mapping

from fleettrio._util.locks import lock_holder, lock_path
from fleettrio._util.login_shell import login_environment
from fleettrio._util.processes import arguments_of, has_open
from fleettrio._util.usertext import UnreadableText, decode_text, parse_toml
from fleettrio.bridge.amq.root import Root
from fleettrio.errors import ConfigError, FleetTrioError


def has_rendezvous(root: Root) -> bool:
    """Return whether the bridge is configured to use a courier. Raise `ConfigError` if its settings are unreadable."""
    try:
        return bool(parse_toml(decode_text(root.settings_file.read_bytes())).get("rendezvous"))
    except FileNotFoundError:
        return False
    except UnreadableText as error:
        raise ConfigError([f"bridge.toml: {error}"], hint=f"edit {root.settings_file}") from None


def lost_proxy_variables(caller: Mapping[str, str]) -> list[str]:
    """Return the proxy variables of `caller` that a login shell lacks or sets differently. Blocks."""
    names = sorted(name for name in caller if name.lower() in ("https_proxy", "all_proxy", "no_proxy") and caller[name])
    login = login_environment(caller) if names else {}
    return [name for name in names if login.get(name) != caller[name]]


def replaceable_courier(root: Root) -> int:
    """Return the pid of the running courier, or 0. Raise `FleetTrioError` if a service cannot take over from it."""
    locked = root.bridge / "run"
    pid = lock_holder(locked)
    if pid is None:
        return 0
    if not pid or not has_open(pid, os.path.realpath(lock_path(locked))):
        raise FleetTrioError(
            f"a `fleettrio-bridge run` with an unknown process id is using {root.path}",
            hint="stop it, then run the command again",
        )
    if any(argument.startswith("--allow-source-host") for argument in arguments_of(pid)):
        raise FleetTrioError(
            f"the courier (process {pid}) runs with --allow-source-host, but its service would accept every peer",
            hint=f"remove the unwanted peers from {root.settings_file}, stop the courier, then run the command again",
        )
    return pid
