"""The settings with which Claude Code keeps its own tools inside the boundary of a check."""

import json
import os
import shlex
from collections.abc import Iterable, Mapping
from typing import Any
lazy import shutil

from fleettrio._util.files import write_atomic
from fleettrio.boundary.rules import Boundary
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses.claude import needs
from fleettrio.integrations.harnesses.claude.settings import HELPERS, MANAGED, SETTINGS, variable
from fleettrio.integrations.harnesses.claude.steering import fixed_variables
from fleettrio.integrations.harnesses.unattended import Unattended, enforced_sandbox

_SHELL_PREFIX = "CLAUDE_CODE_SHELL_PREFIX"
ENFORCED_SANDBOX = enforced_sandbox("Claude Code", "sandbox.enabled in its managed settings")


def write_guarded(settings: dict[str, Any], session: Unattended) -> str:
    """Add to its settings, and return their file. A command line would show secrets. Raises `ConfigError`."""
    if session.has_terminal and _must_use_sandbox(session):  # without one, the driver asks the client
        raise ConfigError([ENFORCED_SANDBOX])

    file = session.settings_file
    try:
        data = json.dumps(_guarded(settings, session)).encode()
        write_atomic(file, data, file.with_suffix(f".{os.urandom(4).hex()}"), replace=True, sync=False)
    except OSError as error:
        raise ConfigError([f"cannot prepare the files of claude for a run: {error}"]) from error
    return str(file)


def _guarded(settings: dict[str, Any], session: Unattended) -> dict[str, Any]:
    boundary = session.boundary()
    readable = needs.shared(session, boundary)
    fixed = fixed_variables(session)
    helpers = {key: str(session.setting(key, SETTINGS) or "") for key in HELPERS}
    empty = [name for name, value in fixed.items() if not value]
    script = _write_shell(session, boundary.opening(read=readable), helpers, empty)
    return settings | {
        # An empty one is set too, or it would run a helper that an agent adds to the project's settings.
        **{key: command and shlex.join((script, "helper", key)) for key, command in helpers.items()},
        "sandbox": {"enabled": False},  # neither this nor the memory can work in the boundary
        "autoMemoryEnabled": False,
        "env": fixed | {_SHELL_PREFIX: script},
        "permissions": settings["permissions"] | {"deny": needs.denied(session, boundary, readable, fixed)},
    }


def _must_use_sandbox(session: Unattended) -> bool:
    """Without bubblewrap, it runs its commands as they are."""
    is_required = session.setting("sandbox.enabled", MANAGED) is True
    return is_required and shutil.which("bwrap", path=session.env.get("PATH")) is not None


def _write_shell(session: Unattended, boundary: Boundary, helpers: Mapping[str, str], empty: Iterable[str]) -> str:
    """Write the program through which it runs commands. It gives them the narrower boundary of a check.

    Only its user's own helpers keep the client's rights. They start at home, where no agent can supply a file to them.
    """
    script = session.shell_script
    if " -" in str(script):
        raise ConfigError([f"Claude Code can run no command through {script}, whose path has ' -'; set FLEETTRIO_HOME"])

    inside = shlex.join(boundary.command(()))
    lines = ["#!/bin/sh", f"unset {' '.join(empty)}"]  # for OpenSSL and others, an empty variable is not an unset one
    for key, command in helpers.items():
        start = "cd && exec" if command == session.without_project().setting(key, SETTINGS) else f"exec {inside}"
        if command:
            lines.append(f'if [ "$2" = {key} ]; then {start} /bin/sh -c {shlex.quote(command)}; exit; fi')
    prefix = session.setting(f"env.{_SHELL_PREFIX}", SETTINGS) or variable(session, _SHELL_PREFIX)
    shell = shlex.quote(str(prefix)) if prefix else '"$shell" -c'
    spool = [str(session.hook_spool)] if session.has_terminal else []
    choice = (
        "case $SHELL in */bash | */zsh) shell=$SHELL ;; *) shell=/bin/sh ;; esac\n"
        # Hooks and MCP servers are written for sh. Only they get the first variable, and only its tool the second.
        'if [ "$CLAUDE_PROJECT_DIR" ] && [ -z "$CLAUDE_CODE_EXECPATH" ]; then shell=/bin/sh\n'
        f'exec {shlex.join(boundary.opening(write=spool).command(()))} {shell} "$1"; fi'
    )
    script.write_text("\n".join((*lines, choice, f'exec {inside} {shell} "$1"\n')), errors="surrogateescape")
    script.chmod(0o700)
    return str(script)
