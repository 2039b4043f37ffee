"""Find out whether logind stops the daemon when its user logs out."""

import os
from collections.abc import Iterator, Mapping

from fleettrio._util.systemd import is_in_user_manager, is_lingering, logout_kills_sessions
from fleettrio.config.paths import Paths
from fleettrio.deploy.services.catalogue import platform_manager
from fleettrio.schema import Check


def check_logout(paths: Paths, env: Mapping[str, str], pid: int | None) -> Iterator[Check]:
    """Report missing lingering. It is a problem only with services: a desktop's programs usually end at logout.

    `pid` is that of the daemon, if it is running.
    """
    manager = platform_manager(paths, env)
    if manager.kind != "systemd" or is_lingering(env):
        return
    fix = f"sudo loginctl enable-linger {os.getuid()}"
    if manager.installed():
        detail = "lingering is off, so logging out stops the services and their agents"
        yield Check("logout", ok=False, detail=detail, fix=fix, reason="not-lingering")
    elif pid and (is_in_user_manager(pid) or logout_kills_sessions(env)):
        detail = f"ends the daemon and its agents; to keep them, run `{fix}` and `fleettrio service install`"
        yield Check("logout", ok=True, detail=detail, fix=fix, reason="not-lingering")
