"""Change a saved link, and have the daemon follow."""

import msgspec

from fleettrio.cli.common.connect import try_connect
from fleettrio.config.paths import Paths
from fleettrio.schema.links import ReloadLink
from fleettrio.ssh.links import Link, read_links, save_link
from fleettrio.ssh.shell import Login


def apply_link(paths: Paths, host: str, link: Link | None, *, reopen: bool = False) -> None:
    save_link(paths, host, link)
    if client := try_connect():
        with client:
            client.call("reload_link", ReloadLink(host, reopen))


def close_link(paths: Paths, host: str, *, forget: bool = False) -> bool:
    """Turn the link to `host` off, or remove it, and end its login. Return whether there was one."""
    link = read_links(paths).get(host)
    if link is not None:
        apply_link(paths, host, None if forget else msgspec.structs.replace(link, is_off=True))
        Login(paths, link.ssh).close()
    return link is not None
