"""Decide whether and how a background process gets its own scope in the user's systemd manager.

Without lingering, logind stops that manager and all its units shortly after the user's last session has ended. A
process that stays in its login session keeps the session open, and so survives a logout.
"""

import os
import shutil
import subprocess
from collections.abc import Mapping

from fleettrio._util.processes import control_groups_of

_LIMIT_S = 3.0
_LITERAL = "--expand-environment=no"
"""Known since systemd 254. From 258, `$NAME` in a scope's command is replaced without it."""
_SPARE_OTHERS = "--property=OOMPolicy=continue"
"""Without it, systemd stops the whole scope when one process runs out of memory. Versions that reject it never do."""


def is_lingering(env: Mapping[str, str]) -> bool:
    """Return whether this user's manager runs even while the user is not logged in. Blocks."""
    return _logind_has(env, "Linger", str(os.getuid()))


def logout_kills_sessions(env: Mapping[str, str]) -> bool:
    """Return whether logind is set to kill the processes that are left in a login session. Blocks."""
    return _logind_has(env, "KillUserProcesses")


def _logind_has(env: Mapping[str, str], setting: str, *user: str) -> bool:
    try:
        return _run(env, "loginctl", "show-user", *user, f"--property={setting}").stdout == f"{setting}=yes\n".encode()
    except OSError, subprocess.TimeoutExpired:
        return False


def is_in_user_manager(pid: int) -> bool:
    """Return whether a process belongs to a unit of this user's manager, as services and desktop terminals do."""
    return any(f"/user@{os.getuid()}.service/" in path for path in control_groups_of(pid))


def scope_prefix(env: Mapping[str, str]) -> tuple[str, ...]:
    """Return the prefix that runs a command in its own scope, or () if it should stay in the caller's unit. Blocks.

    A scope lets the command outlive the terminal or service that started it. It is not used if it would end at a
    logout that the caller survives, or if the manager cannot create one.
    """
    runtime, program = env.get("XDG_RUNTIME_DIR"), shutil.which("systemd-run", path=env.get("PATH"))
    if not runtime or not program or not os.path.exists(f"{runtime}/systemd/private"):
        return ()
    if not (is_in_user_manager(os.getpid()) or is_lingering(env)):
        return ()
    # The default description is the command line, which may be private and which D-Bus refuses unless it is UTF-8.
    prefix = [program, "--user", "--scope", "--quiet", "--collect", "--description=fleettrio"]
    try:
        if _run(env, program, _LITERAL, "--version").returncode == 0:
            prefix.append(_LITERAL)
        for candidate in ((*prefix, _SPARE_OTHERS, "--"), (*prefix, "--")):
            if _run(env, *candidate, "/bin/sh", "-c", "").returncode == 0:
                return candidate
    except OSError, subprocess.TimeoutExpired:
        pass
    return ()


def _run(env: Mapping[str, str], *argv: str) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, env=env, timeout=_LIMIT_S, check=False)
