"""The `doctor` check of what a logout would stop."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping

from fleettrio._util.locks import lock_holder
from fleettrio._util.systemd import is_in_user_manager, is_lingering, logout_kills_sessions
from fleettrio.config.paths import Paths
from fleettrio.deploy.services.catalogue import platform_manager
from fleettrio.schema import Check

__all__ = ("check_logout",)


def check_logout(paths: Paths, env: Mapping[str, str]) -> Iterator[Check]:
    """Report missing lingering. It is a problem only with services: a desktop's programs usually end at logout."""
    manager, pid = platform_manager(paths, env), lock_holder(paths.store)
    if manager.kind != "systemd" or is_lingering(env):
        return
    fix, reason = f"sudo loginctl enable-linger {os.getuid()}", "not-lingering"
    if manager.installed():
        detail = "lingering is off, so logging out stops the services and their agents"
        yield Check("logout", ok=False, detail=detail, fix=fix, reason=reason)
    elif pid and (is_in_user_manager(pid) or logout_kills_sessions(env)):
        detail = f"ends the daemon and its agents; to keep them, run `{fix}` and `fleettrio service install`"
        yield Check("logout", ok=True, detail=detail, fix=fix, reason=reason)
