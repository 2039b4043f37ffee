"""Keep `[bridge]` in `fleettrio.toml` in step with the root that the daemon uses."""

from collections.abc import Collection

from fleettrio.bridge.amq.root import Root
from fleettrio.config.editing import edit_toml, extend, subtable
from fleettrio.config.settings import Config
from fleettrio.identity.host import find_identity
from fleettrio.wire.gids import is_name


def daemon_host(config: Config) -> str:
    """Return the daemon's host id, or an empty string if it has no identity yet."""
    identity = find_identity(config.paths, config)
    return identity.host if identity else ""


def is_daemon_root(config: Config, root: Root) -> bool:
    return config.bridge_root.resolve() == root.path.resolve()


def set_daemon_root(config: Config, root: Root) -> None:
    with edit_toml(config.paths.config_file) as document:
        subtable(document, "bridge")["root"] = str(root.path)


def route_hosts(config: Config, *, add: Collection[str] = (), remove: Collection[str] = ()) -> bool:
    """Update the hosts that the daemon reaches by bridge, and return whether they changed.

    A host need not be in the fleet file yet. One whose name is valid only in AMQ can never join, and is left out.
    """
    with edit_toml(config.paths.config_file) as document:
        hosts = document.get("bridge", {}).get("hosts", [])
        added = [host for host in add if is_name(host) and host not in hosts]
        removed = [host for host in hosts if host in remove]
        for host in removed:
            hosts.remove(host)
        if added:
            extend(subtable(document, "bridge"), "hosts", added)
    return bool(added or removed)
